//go:build !no_rabbitmq

package rabbitmq

import (
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestRepublisher_DropsUnsentCopiesAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := &reconnector{}
		link.b = &Broker{out: link, moves: newWriter(link)}
		link.OnConnect = func(*connection) {}
		link.Set(&connection{})
		r := &republisher{b: link.b, ch: &amqp.Channel{}, restored: true}
		result := make(chan error)
		go func() {
			result <- r.Write(t.Context(), []*driver.Outgoing{{Message: &message.Message{}, Meta: &message.Meta{}}})
		}()
		synctest.Wait()
		link.blocked.Store(new("low on memory"))
		if err := <-result; protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Fatalf("got %v, want UNAVAILABLE", err)
		}
		unsent := link.b.moves.take(1)[0]
		if unsent.ctx == nil || unsent.ctx.Err() == nil {
			t.Fatal("the unsent copy was not canceled")
		}
		(&publishChannel{w: link.b.moves}).send(unsent) // has no channel to write to
		if n := link.b.moves.backlog(); n != 0 {
			t.Errorf("got a backlog of %d bytes, want 0", n)
		}
	})
}
