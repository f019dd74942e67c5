package router_test

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

func TestQueueLimit_RefusesOnlyPublishes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", func(o *router.Options) { o.Limits = router.Limits{QueueMessages: 5} })
	for range 5 {
		f.mustPublish("r")
	}
	if _, refused := f.publish("r"); refused == nil || refused.Code != protocol.CodeQuotaExceeded {
		t.Fatalf("got %v", refused)
	}
	f.mustPublish("other") // another queue is unaffected
	p := f.startWorker(queueOf("r"), nil)
	for i := range 5 {
		p.reply(p.next(), []protocol.Outcome{protocol.Failed, protocol.Rejected, protocol.Acknowledged}[i%3])
	}
	f.awaitEmpty("r")
	f.await("the handovers", func() bool { return len(f.receivedBy("retry")) == 2 && len(f.receivedBy("dlq")) == 2 })
	f.mustPublish("r") // the queue is below its limit again
}

func TestByteLimit_CountsStagedPublishes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", func(o *router.Options) { o.Limits = router.Limits{QueueBytes: 1 << 20} })
	const size, n = 100_000, 40
	inbox := nats.NewInbox()
	var stored, refused atomic.Int64
	_, err := f.nc.Subscribe(inbox, func(m *nats.Msg) {
		if protocol.ParseErrorBody(m.Data) != nil {
			refused.Add(1)
		} else {
			stored.Add(1)
		}
	})
	f.must(err)
	for range n {
		f.must(f.nc.PublishRequest(clientwire.PublishQueueSubject("e1", "r"), inbox, make([]byte, size)))
	}
	f.await("all replies", func() bool { return stored.Load()+refused.Load() == n })
	if stored.Load() != (1<<20)/size {
		t.Errorf("%d publishes of %d bytes were stored under a limit of 1 MiB", stored.Load(), size)
	}
}

func TestRetryOutage_DoesNotBlockNewMessages(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.setDecider(nil)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), func(s *wire.Subscription) { s.Concurrency = 2 })
	for range 10 { // many more than the concurrency
		f.mustPublish("r")
		p.reply(p.next(), protocol.Failed)
	}
	f.mustPublish("r")
	p.reply(p.next(), protocol.Acknowledged)
	f.await("the new message to be acknowledged", func() bool { return f.queue("r").Counters[wire.CountAcknowledged] == 1 })
	if q := f.queue("r"); q.Ready != 10 || q.Counters[wire.CountFailed] != 0 {
		t.Errorf("during the outage: got %+v, want 10 ready and none counted as failed", q)
	}
	f.setDecider(retryImmediately)
	f.await("the failed messages to be handed over", func() bool { return len(f.receivedBy("retry")) == 10 })
	for _, m := range f.receivedBy("retry") {
		if m.Attempt != 2 {
			t.Errorf("attempt %d", m.Attempt)
		}
	}
	if q := f.awaitEmpty("r"); q.Counters[wire.CountFailed] != 10 || q.Counters[wire.CountRetried] != 10 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestDecision_UnknownActionRequeuesMessage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.setDecider(func(i wire.DecideItem) wire.Decision {
		if i.Incomplete > 0 {
			return retryImmediately(i)
		}
		return wire.Decision{Action: "teleport", Attempt: i.Attempt, Incomplete: 1}
	})
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	p.reply(p.next(), protocol.Failed)
	m := p.next()
	if m.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("attempt %s", m.Header.Get(protocol.HeaderAttempt))
	}
	p.reply(m, protocol.Acknowledged)
	f.awaitEmpty("r")
}

// A stopping worker could not report its outcome to the next router.
func TestStop_WaitsForInFlightDeliveries(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = testTimeout })
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	m := p.next()
	_, token, _ := clientwire.SplitOutcome(m.Reply)
	p.setReport(&clientwire.InFlightReport{Running: []string{token}})
	p.record.Subscriptions[0].Draining = true
	f.announceWorker(p.record)
	stopped := make(chan error, 1)
	go func() { stopped <- s.Stop(context.Background()) }()
	for until := time.Now().Add(1500 * time.Millisecond); time.Now().Before(until); <-time.After(10 * time.Millisecond) { // beyond the grace for all handlers
		f.mustPublish("other")
	}
	p.reply(m, protocol.Acknowledged)
	f.must(<-stopped)
	f.startRouter("b", nil)
	if q := f.awaitEmpty("r"); q.Counters[wire.CountAcknowledged] != 1 || q.Counters[wire.CountDelivered] != 1 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestStop_ReturnsAfterDrainTimeout(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = 50 * time.Millisecond })
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	m := p.next()
	f.must(s.Stop(context.Background()))
	if err := s.Err(); err != nil {
		t.Errorf("Err() = %v, want nil", err)
	}
	// The next owner recovers the running delivery and accepts its outcome.
	_, token, _ := clientwire.SplitOutcome(m.Reply)
	p.setReport(&clientwire.InFlightReport{Running: []string{token}})
	f.startRouter("b", nil)
	f.await("the delivery to be recovered", func() bool { return f.queue("r").InFlight == 1 })
	p.reply(m, protocol.Acknowledged)
	if q := f.awaitEmpty("r"); q.Counters[wire.CountDelivered] != 1 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestRecovery_AppliesOutcomesCompletedWithoutOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = 50 * time.Millisecond })
	p := f.startWorker(queueOf("r"), nil)
	var tokens []string
	for range 3 {
		f.mustPublish("r")
		_, token, _ := clientwire.SplitOutcome(p.next().Reply)
		tokens = append(tokens, token)
	}
	f.must(s.Stop(context.Background()))
	p.setReport(&clientwire.InFlightReport{Completed: []clientwire.CompletedDelivery{
		{Token: tokens[0], Outcome: protocol.Acknowledged},
		{Token: tokens[1], Outcome: protocol.Failed, Error: "no luck"},
		{Token: tokens[2], Outcome: protocol.Rejected},
		{Token: "forged", Outcome: protocol.Acknowledged},
	}})
	f.startRouter("b", nil)
	q := f.awaitEmpty("r")
	if q.Counters[wire.CountAcknowledged] != 1 || q.Counters[wire.CountFailed] != 1 ||
		q.Counters[wire.CountRejected] != 1 || q.Counters[wire.CountDelivered] != 3 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestRecovery_RedeliversAfterWorkerTimeout(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = 50 * time.Millisecond })
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	p.next()
	f.must(s.Stop(context.Background()))
	p.setReport(nil)
	began := time.Now()
	f.startRouter("b", nil)
	m := p.next()
	if waited := time.Since(began); waited < clientwire.KeepaliveTimeout/2 {
		t.Errorf("redelivered after %v, while the worker might still be running the message", waited)
	}
	p.reply(m, protocol.Acknowledged)
	f.awaitEmpty("r")
}

func TestInFlightAudit_ResendsLostDelivery(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	lost := p.next() // the worker reports nothing in flight, as if the delivery were lost
	redelivery := p.next()
	if redelivery.Reply != lost.Reply || redelivery.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("redelivered as %s with attempt %s, want the same token and attempt 1", redelivery.Reply, redelivery.Header.Get(protocol.HeaderAttempt))
	}
	p.reply(redelivery, protocol.Acknowledged)
	f.awaitEmpty("r")
}

func TestInFlightAudit_RecoversLostOutcome(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	_, token, _ := clientwire.SplitOutcome(p.next().Reply)
	p.setReport(&clientwire.InFlightReport{Completed: []clientwire.CompletedDelivery{{Token: token, Outcome: protocol.Acknowledged}}})
	if q := f.awaitEmpty("r"); q.Counters[wire.CountDelivered] != 1 || q.Counters[wire.CountAcknowledged] != 1 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestWorkerLost_RedeliversInFlightMessage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	p := f.startWorker(queueOf("r"), nil)
	f.mustPublish("r")
	first := p.next()
	other := f.startWorker(queueOf("r"), nil)
	p.deregister()
	second := other.next()
	if second.Header.Get(protocol.HeaderAttempt) != "1" {
		t.Errorf("attempt %s", second.Header.Get(protocol.HeaderAttempt))
	}
	p.reply(first, protocol.Failed) // the message was reassigned, so a failure from the first worker has no effect
	f.await("the late failure to be superseded", func() bool { return f.queue("r").Counters[wire.CountSuperseded] == 1 })
	p.reply(first, protocol.Acknowledged) // an acknowledgment from the first worker still counts
	q := f.awaitEmpty("r")
	if q.Counters[wire.CountWorkerLost] != 1 || q.Counters[wire.CountAcknowledged] != 1 || q.Counters[wire.CountFailed] != 0 {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
	other.reply(second, protocol.Rejected)
	f.await("the second outcome to be superseded", func() bool { return f.stats()[wire.CountSuperseded] == 2 })
	if n := len(f.receivedBy("dlq")); n != 0 {
		t.Errorf("got %d dead letters for an acknowledged message, want 0", n)
	}
}

// stats returns the sum of all routers' counters.
func (f *fixture) stats() map[string]uint64 {
	f.Helper()
	all, err := meshtest.Gather[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{}, 100*time.Millisecond)
	f.must(err)
	sum := map[string]uint64{}
	for _, s := range all {
		for name, n := range s.Counters {
			sum[name] += n
		}
	}
	return sum
}

func TestShards_RebalanceBetweenRouters(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	a := f.startRouter("a", nil)
	var programs []*fakeWorker
	var ids sync.Map
	var repeated atomic.Int64
	for i := range 8 {
		p := f.startWorker(queueOf(spreadRoute(i)), nil)
		programs = append(programs, p)
		p.runDeduplicating(func(m *nats.Msg) {
			if _, seen := ids.LoadOrStore(m.Header.Get(protocol.HeaderMessageID), true); seen {
				repeated.Add(1)
			}
		})
	}
	want := f.publishRoundRobin(programs, 100)
	b := f.startRouter("b", nil)
	f.await("both routers to own half of the shards", func() bool { return f.ownedShards("b") == 2 && f.ownedShards("a") == 2 })
	want = append(want, f.publishRoundRobin(programs, 100)...)
	f.must(b.Stop(context.Background()))
	f.await("the first router to own all shards", func() bool { return f.ownedShards("a") == 4 })
	want = append(want, f.publishRoundRobin(programs, 100)...)
	f.must(a.Stop(context.Background()))
	f.startRouter("c", nil)
	want = append(want, f.publishRoundRobin(programs, 100)...)
	for i := range programs {
		f.awaitEmpty(spreadRoute(i))
	}
	for _, id := range want {
		if _, ok := ids.Load(id); !ok {
			t.Errorf("message %s was never delivered", id)
		}
	}
	if n := repeated.Load(); n > 0 {
		t.Errorf("%d messages ran twice although no worker was lost", n)
	}
}

// publishRoundRobin publishes n messages across the workers' queues and returns their ids.
func (f *fixture) publishRoundRobin(programs []*fakeWorker, n int) []string {
	f.Helper()
	var ids []string
	for i := range n {
		route := spreadRoute(i % len(programs))
		f.await("a publish to be accepted", func() bool {
			ack, refused := f.tryPublish(route)
			if refused == nil {
				ids = append(ids, ack)
			}
			return refused == nil
		})
	}
	return ids
}

// tryPublish publishes one message. It returns UNAVAILABLE errors, which occur while a shard moves,
// and fails the test on others.
func (f *fixture) tryPublish(route string) (string, error) {
	ack, err := mesh.Request[protocol.PublishAck](f.timeoutContext(), f.nc, clientwire.PublishQueueSubject(splitRoute(route)), "payload")
	if err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable {
		f.Fatalf("publishing: %v", err)
	}
	return ack.MessageID, err
}

// ownedShards returns the number of shards that a router owns.
func (f *fixture) ownedShards(instance string) int {
	f.Helper()
	all, err := meshtest.Gather[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{}, 100*time.Millisecond)
	f.must(err)
	i := slices.IndexFunc(all, func(s wire.Stats) bool { return s.Instance == instance })
	if i < 0 {
		return 0
	}
	return int(all[i].Gauges["shards"])
}

func TestBacklog_DeliveredFromLogAfterRestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", nil)
	const n = 2000
	for range n {
		f.must(f.nc.Publish(clientwire.PublishQueueSubject("e1", "r"), []byte("x")))
	}
	f.await("the backlog", func() bool { return f.queue("r").Ready == n })
	f.must(s.Stop(context.Background())) // empties the body cache
	f.startRouter("b", nil)
	p := f.startWorker(queueOf("r"), func(s *wire.Subscription) { s.Concurrency = 1 })
	for range n {
		p.reply(p.next(), protocol.Acknowledged)
	}
	if q := f.awaitEmpty("r"); q.Counters[wire.CountAcknowledged] != n || q.Counters[wire.CountDelivered] != n {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestListQueues_Paginates(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	for i := range 30 {
		f.mustPublish("r" + strconv.Itoa(i))
	}
	f.startWorker(queueOf("waits"), nil) // a queue with a consumer but no messages
	f.await("the consumer", func() bool { return f.queue("waits").Consumers == 1 })
	var names []string
	for after, more := "", true; more; {
		page, err := mesh.Request[wire.QueuesPage](f.timeoutContext(), f.nc, wire.OpQueues.Subject, wire.QueuesRequest{Execution: "e1", After: after, Limit: 7})
		f.must(err)
		for _, q := range page.Queues {
			names = append(names, q.Queue)
			if q.Execution != "e1" || q.Route == "" {
				t.Errorf("%+v", q)
			}
		}
		after, more = names[len(names)-1], page.More
	}
	if len(names) != 31 || !slices.IsSorted(names) || len(slices.Compact(names)) != 31 {
		t.Errorf("%d queues: %v", len(names), names)
	}
	page, err := mesh.Request[wire.QueuesPage](f.timeoutContext(), f.nc, wire.OpQueues.Subject, wire.QueuesRequest{Execution: "other"})
	f.must(err)
	if len(page.Queues) != 0 {
		t.Errorf("another execution has queues %v, want none", page.Queues)
	}
}

func TestReady_ReportsReadyAfterStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.await("the router to be ready", func() bool {
		r, err := mesh.Request[wire.Ready](f.timeoutContext(), f.nc, wire.OpReady.Subject, protocol.Empty{})
		f.must(err)
		return r.Ready && len(r.NotReady) == 0
	})
}

func TestLifecycle_RestartsUnderLoad(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	p := f.startWorker(queueOf("r"), nil)
	p.acknowledgeAll()
	stop := make(chan struct{})
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				f.check(f.nc.Publish(clientwire.PublishQueueSubject("e1", "r"), []byte("x")))
				f.check(f.nc.Flush())
			}
		}
	})
	for i := range 8 {
		s := f.startRouter("r"+strconv.Itoa(i%2), func(o *router.Options) { o.DrainTimeout = time.Second })
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		var stopping sync.WaitGroup
		for range 3 { // concurrent calls must be safe
			stopping.Go(func() { f.check(s.Stop(ctx)) })
		}
		stopping.Wait()
		cancel()
	}
	close(stop)
	publishing.Wait()
	f.startRouter("last", nil)
	q := f.awaitEmpty("r")
	if q.Counters[wire.CountPublished] != q.Counters[wire.CountAcknowledged] {
		t.Errorf("unexpected counters: %v", q.Counters)
	}
}

func TestStart_UnreachableNATSErrorNamesURL(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	unusedURL := "nats://" + listener.Addr().String()
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	s, err := router.New(router.Options{Mesh: mesh.ConnectOptions{URL: unusedURL}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	if err := s.Start(ctx); protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), unusedURL) {
		t.Errorf("got %v", err)
	}
	if _, err := router.New(router.Options{MaxPayload: -1}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v", err)
	}
}

func TestRecovery_AcceptsReportOfUsersWorker(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", func(o *router.Options) { o.DrainTimeout = time.Millisecond })
	deliveries, err := f.nc.SubscribeSync(wire.DeliverSubject("alice", "s"))
	f.must(err)
	_, err = f.nc.Subscribe(clientwire.WorkerSubject("alice/w", clientwire.VerbProbe), func(m *nats.Msg) { _ = m.Respond(nil) }) // fails only at the end of the test
	f.must(err)
	f.announceWorker(wire.Worker{ID: "alice/w", User: "alice", Subscriptions: []wire.Subscription{{
		ID: "s", Worker: "alice/w", Queue: queueOf("r"), Deliver: deliveries.Subject, Concurrency: 1, MaxRetries: 3, TimeoutMs: testTimeout.Milliseconds(),
	}}})
	f.mustPublish("r")
	m, err := deliveries.NextMsgWithContext(f.timeoutContext())
	f.must(err)
	f.must(s.Stop(context.Background()))
	_, token, _ := clientwire.SplitOutcome(m.Reply)
	f.serve(clientwire.WorkerSubject("alice/w", clientwire.VerbInFlight), func([]byte) any {
		return clientwire.InFlightReport{Completed: []clientwire.CompletedDelivery{{Token: token, Outcome: protocol.Acknowledged}}}
	})
	f.must(f.nc.Flush())
	f.startRouter("b", nil)
	if got := f.awaitEmpty("r").Counters[wire.CountAcknowledged]; got != 1 {
		t.Errorf("got %d acknowledged messages, want 1", got)
	}
}
