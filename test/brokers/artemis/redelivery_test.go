//go:build integration

package artemis_test

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// redeliveredOnSameConnection checks that the running handler's outcome settles a redelivery by the broker,
// and that the copy that the mesh publishes to retry a failed message is not mistaken for a
// redelivery.
func (p *fixture) redeliveredOnSameConnection(tap *wiretap) {
	deliveries, _ := p.work("reissued", "tasks", client.Concurrency(2), client.Backoff(50*time.Millisecond))
	p.publish(client.Queue("reissued", "tasks"), "x")
	first := harness.Receive(p, "the message", deliveries)
	tap.forceRedelivery(p.T, "/queue/reissued/tasks")
	tap.awaitDeliveries(p.T, "reissued/tasks", 2)
	later := p.publish(client.Queue("reissued", "tasks"), "behind the redelivery")
	second := harness.Receive(p, "the later message", deliveries)
	if second.ID != later.MessageID {
		p.Errorf("got message %s, want %s", second.ID, later.MessageID)
	}
	second.End <- nil
	first.End <- errFails
	third := harness.Receive(p, "the copy", deliveries)
	if third.Attempt != 2 {
		p.Errorf("got a retry copy at attempt %d, want 2", third.Attempt)
	}
	third.End <- nil
	p.awaitSettled("reissued", "tasks", 0)
	q := p.mesh.Queue("reissued", "tasks")
	if q.Counters[wire.CountSuperseded] != 0 || q.Counters[wire.CountAcknowledged] != 2 || q.Counters[wire.CountRetried] != 1 {
		p.Errorf("unexpected counters %v", q.Counters)
	}
	harness.Await(p, "the queue to be empty", func() bool { return p.server.Depth(p, "reissued/tasks") == 0 })
}

// testShardMovesToNewRouter adds a router while handlers run. The previous owner must not settle
// messages of the moved shards, the redeliveries must not consume an attempt, and no connection may
// drop.
func testShardMovesToNewRouter(t *testing.T, server *live.Artemis) {
	const routes = 32
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	deliveries := make(chan harness.ManualDelivery, 4*routes)
	for n := range routes {
		route := strconv.Itoa(n)
		p.handle(harness.ExecutionInShard("replaced", n), route, func(_ context.Context, d *client.Delivery) error {
			end := make(chan error, 1)
			deliveries <- harness.ManualDelivery{Delivery: d, End: end}
			return <-end
		})
		p.publish(client.Queue(harness.ExecutionInShard("replaced", n), route), route)
	}
	running := p.take(deliveries, routes)
	both := p.joinRouter("router-2")
	again := map[string]bool{}
	first := p.take(deliveries, 1)[0]
	again[string(first.Data)] = true
	for _, d := range append(running, first) {
		d.End <- nil
	}
	harness.Await(t, "all messages to be handled", func() bool {
		for len(deliveries) > 0 {
			d := <-deliveries
			if d.Attempt != 1 || again[string(d.Data)] {
				t.Errorf("%s: got attempt %d or a third delivery, want one redelivery of attempt 1", d.Data, d.Attempt)
			}
			again[string(d.Data)] = true
			d.End <- nil
		}
		return both.Counter(wire.CountAcknowledged) == routes
	})
	harness.Await(t, "the first outcomes to be superseded", func() bool { return both.Counter(wire.CountSuperseded) == uint64(len(again)) })
	if ids := tap.Violations(); len(ids) > 0 {
		t.Errorf("stale frames were sent to the broker: %v", ids)
	}
	if n := tap.abortedConns(); n > 0 {
		t.Errorf("%d connections were lost", n)
	}
	p.checkNoErrorFrames()
}

// A message scheduled on the broker keeps its due time when the router is killed.
func TestDelayedMessages_SurviveRouterKill(t *testing.T) {
	t.Parallel()
	server := shared(t)
	p := newFixture(t, server, server.URL())
	const delay = 2 * time.Second
	const route = "waits"
	deliveries, w := p.work("killed", route, client.Backoff(delay))
	id := p.publish(client.Queue("killed", route), route).MessageID
	d := harness.Receive(t, "the first attempt", deliveries)
	failed := time.Now()
	d.End <- errFails
	p.awaitScheduled(route, func(waiting int64) bool { return waiting == 1 || time.Since(failed) > delay })
	if err := w.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.mesh.Kill()
	p.mesh.Restart()
	p.client = p.mesh.Connect()
	deliveries, _ = p.work("killed", route)
	d = harness.Receive(t, "the second attempt", deliveries)
	if waited := time.Since(failed); d.ID != id || d.Attempt != 2 || waited < delay {
		t.Errorf("%s: unexpected attempt %d after %v", d.Data, d.Attempt, waited)
	}
	d.End <- nil
	p.awaitSettled("killed", route, 0)
}

// awaitScheduled waits until the broker's count of scheduled messages for a route satisfies is.
func (p *fixture) awaitScheduled(route string, is func(waiting int64) bool) {
	p.Helper()
	harness.Await(p, "the scheduled count of "+route, func() bool { return is(p.server.Queues(p)["killed/"+route].Scheduled) })
}

// testMigration migrates queues to Artemis and back under load, without loss, duplicates or
// reordering. A configuration with an unreachable broker is rejected.
func testMigration(t *testing.T, server *live.Artemis) {
	m := harness.Start(t)
	f := harness.StartTraffic(t, m)
	f.AwaitPublishes(20)
	refused := m.Run("config", "apply", harness.OnArtemis(t, "stomp://waybill:s3cret@127.0.0.1:1")[1])
	if refused.Code == 0 || !strings.Contains(refused.Stderr, "127.0.0.1:1") || strings.Contains(refused.Stderr, "s3cret") {
		t.Errorf("applying an unreachable broker: %+v", refused)
	}
	for _, adapter := range []string{fmt.Sprintf("{name: artemis, config: {url: %q}}", server.URL()), "{name: builtin}"} {
		m.Apply("adapter: " + adapter)
		f.AwaitPublishes(40)
	}
	f.End(false)
	for _, name := range []string{"builtin", "artemis"} {
		if !f.Brokers[name] {
			t.Errorf("nothing was published to %s", name)
		}
	}
}

// joinRouter adds an in-process router to the mesh until the test ends.
func (p *fixture) joinRouter(name string) *harness.Separate {
	p.Helper()
	s, err := router.New(router.Options{
		Mesh: mesh.ConnectOptions{URL: p.mesh.URL}, Instance: name, DrainTimeout: time.Second,
		Logger: slog.New(slog.NewTextHandler(p.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	if err != nil {
		p.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
	defer cancel()
	if err := s.Start(ctx); err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
		defer cancel()
		if err := s.Stop(ctx); err != nil {
			p.Errorf("stopping %s: %v", name, err)
		}
	})
	return p.mesh.AwaitSecondRouter()
}
