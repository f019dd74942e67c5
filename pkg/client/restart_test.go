package client

import (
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
