//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

func TestPassive_TimesOutDuringHungDeclaration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := prober{Base: new(driverutil.Base), declaring: new(driverutil.KeyedMutex)}
		unlock := b.declaring.Lock("q")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := b.passive(ctx, "q"); protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Errorf("got %v, want UNAVAILABLE", err)
		}
		unlock()
		b.declaring.Lock("q")() // the abandoned wait must not hold the lock
	})
}

func TestQueueArgs_ExecutionsOmitDeadLetterStrategy(t *testing.T) {
	var l layout
	for queue, want := range map[string]any{"/queue/e/r": nil, "/jobs/mail": atLeastOnce} {
		if got := l.queueArgs(names{ledger: queue}, driver.QueueSpec{})[argumentStrategy]; got != want {
			t.Errorf("%s: got %v, want %v", queue, got, want)
		}
	}
}
