package mesh_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestService_RejectsRequestsBufferedDuringPause(t *testing.T) {
	t.Parallel()
	const subject, buffered = "wb.test.paused", 100
	nc, ctx := meshtest.Connect(t, meshtest.Server(t)), meshtest.Context(t)
	s := mustService(t, nc, "registry")
	entered, resumed := make(chan struct{}, buffered+2), make(chan struct{})
	resume := sync.OnceFunc(func() { close(resumed) })
	defer resume()
	_, errServe := s.Raw("paused", subject, mesh.QueueGroup, func(m *nats.Msg) {
		entered <- struct{}{}
		<-resumed
		if err := m.Respond([]byte("{}")); err != nil {
			t.Error(err)
		}
	})
	replies, err := nc.SubscribeSync(nats.NewInbox())
	if err := errors.Join(errServe, err, nc.PublishRequest(subject, nats.NewInbox(), nil)); err != nil {
		t.Fatal(err)
	}
	<-entered
	for range buffered {
		if err := nc.PublishRequest(subject, replies.Subject, nil); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	s.SimulatePause()
	resume()
	for range buffered {
		reply, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if e := protocol.ParseErrorBody(reply.Data); e == nil || e.Code != protocol.CodeUnavailable {
			t.Fatalf("buffered request: got %s, want UNAVAILABLE", reply.Data)
		}
	}
	meshtest.Eventually(t, "the service recovers", func() bool { return !s.Recovering() })
	if _, err := mesh.Request[protocol.Empty](ctx, nc, subject, nil); err != nil {
		t.Errorf("request after the pause: %v", err)
	}
}
