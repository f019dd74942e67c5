//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestPassive_TimesOutDuringHungDeclaration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var b Broker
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
