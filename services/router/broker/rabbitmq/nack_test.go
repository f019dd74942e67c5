//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

func TestExplainNack_ReportsFullOnlyIfAllQueuesRespond(t *testing.T) {
	t.Parallel()
	probe := func(_ context.Context, queue string) backlogState {
		return map[string]backlogState{"leaderless": backlogUnknown, "empty": backlogEmpty, "backlog": backlogPresent}[queue]
	}
	for names, want := range map[string]bool{"backlog": true, "empty": false, "leaderless": false, "empty backlog": true, "backlog leaderless": false} {
		o := &outgoing{queues: strings.Fields(names)}
		err := (&prober{Base: new(driverutil.Base)}).explainNack(t.Context(), o.result(false), o.queues, probe)
		if errors.Is(err, driver.ErrFull) != want || errors.Is(err, driver.ErrUnconfirmed) != (len(o.queues) > 1) {
			t.Errorf("queues %s: got %v, want full: %t, and an unconfirmed write only for several queues", names, err, want)
		}
	}
}
