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

// A router starts next to another router, but not if a different program serves the subject for
// enqueueing jobs.
func TestStart_RejectsConflictingEnqueueProvider(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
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
