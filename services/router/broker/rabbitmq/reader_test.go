//go:build !no_rabbitmq

package rabbitmq

import (
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

func TestRepublisher_DropsUnsentCopiesAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := &reconnector{}
		link.owner = &links{Base: new(driverutil.Base), out: link}
		b := &browser{Base: link.owner.Base, layout: &layout{}, links: link.owner, moves: newWriter(link, nil)}
		link.OnConnect = func(*connection) {}
		link.Set(&connection{})
		r := &republisher{b: b, ch: &amqp.Channel{}, restored: true}
		result := make(chan error)
		go func() {
			result <- r.Write(t.Context(), []*driver.Outgoing{{Message: &message.Message{}, Meta: &message.Meta{}}})
		}()
		synctest.Wait()
		link.blocked.Store(new("low on memory"))
		if err := <-result; protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Fatalf("got %v, want UNAVAILABLE", err)
		}
		unsent := b.moves.take(1)[0]
		if unsent.ctx == nil || unsent.ctx.Err() == nil {
			t.Fatal("the unsent copy was not canceled")
		}
		(&publishChannel{w: b.moves}).send(unsent) // has no channel to write to
		if n := b.moves.backlog(); n != 0 {
			t.Errorf("got a backlog of %d bytes, want 0", n)
		}
	})
}
