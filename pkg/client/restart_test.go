package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRestartWatch_ExplainsMissingServiceOnlyAroundReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w restartWatch
		began, missing := time.Now(), requestError(t.Context(), "subject", nats.ErrNoResponders)
		check := func(when string, want bool) {
			t.Helper()
			if got := w.explains(missing, began); got != want || w.explains(protocol.Errorf(protocol.CodeUnavailable, "refused"), began) {
				t.Errorf("%s: got %t, want %t, and false for a refusal", when, got, want)
			}
		}
		check("at first", true)
		<-time.After(stopGrace)
		check("without a disconnect", false)
		w.onReconnect()
		check("after a reconnect", true)
		<-time.After(defaultRequestTimeout)
		check("long after the reconnect", false)
	})
}

func TestRestartWatch_RepeatsRequestThatReconnectHasLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w restartWatch
		time.AfterFunc(time.Minute, w.onReconnect)
		began, calls := time.Now(), 0
		reply, err := w.sendAcross(t.Context(), func(ctx context.Context) (*nats.Msg, error) {
			calls++
			if calls == 1 {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return &nats.Msg{}, nil
		})
		if reply == nil || err != nil || calls != 2 || time.Since(began) != time.Minute {
			t.Errorf("got %v and %v from %d calls after %v, want the reply to a second call at the reconnect", reply, err, calls, time.Since(began))
		}
	})
}
