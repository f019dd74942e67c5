package router_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

func TestStart_RejectsConflictingEnqueueProvider(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	start := func() error {
		r, err := router.New(router.Options{Mesh: mesh.ConnectOptions{URL: f.url}, Instance: "b", Shards: shardCount})
		f.must(err)
		if err := r.Start(f.timeoutContext()); err != nil {
			return err
		}
		return r.Stop(f.timeoutContext())
	}
	f.must(start())
	subject := clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue)
	for name, reply := range map[string]*nats.Msg{
		"accepting provider": {Data: []byte("{}")},
		"failing provider":   {Header: nats.Header{protocol.HeaderServiceError: {"what?"}, protocol.HeaderServiceErrorCode: {"500"}}},
		"non-JSON provider":  {Data: []byte("what?")},
	} {
		provider, err := f.nc.Subscribe(subject, func(m *nats.Msg) { f.must(m.RespondMsg(reply)) })
		f.must(err)
		f.must(f.nc.FlushWithContext(f.timeoutContext()))
		if err := start(); protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), protocol.FunctionEnqueue) {
			t.Errorf("%s: got %v, want CONFLICT", name, err)
		}
		f.must(provider.Unsubscribe())
	}
}

// Another router replies first, and the other program only after the startup.
func TestRouter_EndsOnLateReplyOfEnqueueProvider(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	provider, err := f.nc.SubscribeSync(clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue))
	f.must(err)
	f.must(f.nc.FlushWithContext(f.timeoutContext()))
	r := f.startRouter("b", nil)
	request, err := provider.NextMsgWithContext(f.timeoutContext())
	f.must(err)
	select {
	case <-r.Done():
		t.Fatalf("got %v next to another router, want a running router", r.Err())
	default:
	}
	f.must(request.Respond([]byte("{}")))
	select {
	case <-r.Done():
		if protocol.CodeOf(r.Err()) != protocol.CodeConflict {
			t.Errorf("got %v, want CONFLICT", r.Err())
		}
	case <-f.timeoutContext().Done():
		t.Error("got a running router, want CONFLICT")
	}
}
