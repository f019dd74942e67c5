//go:build !no_rabbitmq

package rabbitmq

import (
	"errors"
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestOutgoing_NackForSeveralQueuesIsUnconfirmed(t *testing.T) {
	t.Parallel()
	for _, queues := range [][]string{nil, {"a"}, {"a", "b"}} {
		err, several := (&outgoing{queues: queues}).result(false), len(queues) > 1
		if errors.Is(err, driver.ErrUnconfirmed) != several || errors.Is(err, driver.ErrRejected) == several {
			t.Errorf("queues %v: got %v, want an unconfirmed write only for several queues, and otherwise a rejection", queues, err)
		}
	}
}
