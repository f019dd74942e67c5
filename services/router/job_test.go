package router_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// jobWorker starts a worker that accepts jobs for a function. The function appears only in the
// registry's listing, not in an event.
func (f *fixture) jobWorker(function string) *fakeWorker {
	f.Helper()
	p := f.startWorker("/queue/e/unused", nil)
	deliver := wire.DeliverSubject("local", p.record.ID+"-f")
	p.subscribe(deliver, func(m *nats.Msg) { p.deliveries <- m })
	f.must(p.nc.Flush())
	f.mu.Lock()
	defer f.mu.Unlock()
	f.revision++
	w := f.workers[p.record.ID]
	w.KVRevision = f.revision
	w.Functions = []clientwire.ServedFunction{{Namespace: protocol.DefaultNamespace, ID: function, Deliver: deliver}}
	f.workers[w.ID] = w
	return p
}

// A failed registry request does not mean that a function has no workers. The router repeats the
// request.
func TestWorkerCache_RetriesFailedRefresh(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.registryFailures = 3
	p := f.jobWorker("late")
	f.startRouter("a", nil)
	m := &nats.Msg{Subject: clientwire.PublishJobSubject(protocol.DefaultNamespace, protocol.DefaultQueue), Header: nats.Header{protocol.HeaderFunction: {"late"}}, Data: []byte("1")}
	f.await("the job to be stored", func() bool {
		reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), m)
		return err == nil && protocol.ParseErrorBody(reply.Data) == nil
	})
	d := p.next()
	if string(d.Data) != "1" || d.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("got job %q with headers %v, want 1 at attempt 1", d.Data, d.Header)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.registryFailures > 0 {
		t.Errorf("%d injected registry failures remain, want 0", f.registryFailures)
	}
}
