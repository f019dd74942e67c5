//go:build integration

package router_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

func TestAllExecutions_ServesThousandsAcrossFailover(t *testing.T) {
	t.Parallel()
	const executions, concurrency = 2000, 8
	f := newFixture(t)
	first := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = time.Millisecond })
	f.mustPublish("other") // waits until the router accepts publishes
	p := f.startWorker(scope.ScopedName(scope.AllExecutions, "r"), func(s *wire.Subscription) {
		s.Execution, s.Route, s.Concurrency = scope.AllExecutions, "r", concurrency
	})
	p.setReport(nil) // an empty in-flight report would make the router requeue the deliveries that the test holds
	pending := make(map[string]bool, executions)
	for i := range executions {
		execution := "run-" + strconv.Itoa(i)
		pending[execution] = true
		_, err := f.nc.RequestWithContext(f.timeoutContext(), clientwire.PublishQueueSubject(execution, "r"), []byte(execution))
		f.must(err)
	}
	for range concurrency {
		p.next() // never acknowledged or reported, so the next router delivers it again
	}
	f.must(first.Stop(context.Background()))
	f.must(p.nc.Flush())
	if n := len(p.deliveries); n > 0 {
		t.Fatalf("got %d deliveries beyond the concurrency, want none", n)
	}

	p.setReport(&clientwire.InFlightReport{})
	f.startRouter("b", nil)
	for len(pending) > 0 {
		m := p.next()
		execution := m.Header.Get(protocol.HeaderExecution)
		if execution != string(m.Data) {
			t.Fatalf("got the execution %q, want %q", execution, m.Data)
		}
		delete(pending, execution)
		p.reply(m, protocol.Acknowledged)
	}
}
