package shardhost_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// owner is a minimal shard owner. If the tag passed with a change is a function, owner calls it
// once the change is committed.
type owner struct{ ledger *ledger.Ledger }

func (o *owner) Ledger() *ledger.Ledger                                    { return o.ledger }
func (o *owner) Opened(l *ledger.Ledger)                                   { o.ledger = l }
func (*owner) InHandover(*ledger.Queue) int64                              { return 0 }
func (*owner) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}
func (*owner) Incoming(*message.Message, *message.Meta) error              { return nil }
func (*owner) Tick(time.Time) time.Time                                    { return time.Time{} }
func (*owner) Closed(error, []any)                                         {}

func (*owner) Committed(c *ledger.Commit) {
	if done, ok := c.Tag.(func()); ok {
		done()
	}
}

func (o *owner) Handle(calls []shardhost.Call[*owner]) {
	for _, call := range calls {
		call(o)
	}
}

type (
	host  = shardhost.Host[*owner]
	shard = shardhost.Shard[*owner]
)

var nameRequest = shardhost.Request[*owner, protocol.Empty, string]{
	Verb: "name",
	Handle: func(ctx context.Context, s *shard, _ protocol.Empty) (string, error) {
		return shardhost.Query(ctx, s, func(o *owner) string { return o.ledger.Name() })
	},
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startHost starts an instance of a service with two shards.
func startHost(t *testing.T, m *shardhosttest.Mesh) (h *host) {
	t.Helper()
	h, err := shardhost.NewHost(shardhost.HostOptions[*owner]{
		Service: "dlq", Mesh: mesh.ConnectOptions{URL: m.URL}, Ledgers: 2, InMemory: true, Gauge: "messages_dead",
		Queues:   wire.OpDLQQueues,
		NewOwner: func() *owner { return &owner{} },
		Fill:     func(info *wire.QueueInfo, idle int64) { info.Dead = idle },
		Requests: func() []shardhost.Endpoint[*owner] { return []shardhost.Endpoint[*owner]{nameRequest} },
	})
	must(t, err)
	must(t, h.Start(meshtest.Context(t), func() error { return nil }))
	t.Cleanup(func() { must(t, h.Stop(meshtest.Context(t))) })
	return h
}

// store commits a message with the given body to a queue and returns its ID.
func store(t *testing.T, s *shard, queue, body string) string {
	t.Helper()
	m := shardhosttest.Message([]byte(body), nil)
	refused, err := shardhost.Await(meshtest.Context(t), s, func(o *owner, reply func(error)) {
		if err := o.ledger.Accept(m, []message.Meta{{Queue: queue}}, nil, func() { reply(nil) }); err != nil {
			reply(err)
		}
	})
	must(t, errors.Join(refused, err))
	return m.ID.String()
}

func request[R any](t *testing.T, m *shardhosttest.Mesh, subject string, q any) R {
	t.Helper()
	r, err := mesh.Request[R](meshtest.Context(t), m.Conn, subject, q)
	must(t, err)
	return r
}

// serve replies to the requests on subject with reply.
func serve(t *testing.T, m *shardhosttest.Mesh, subject string, reply any) {
	t.Helper()
	body, err := json.Marshal(reply)
	must(t, err)
	_, err = m.Conn.Subscribe(subject, func(q *nats.Msg) { _ = q.Respond(body) }) // a lost reply fails the request
	must(t, errors.Join(err, m.Conn.Flush()))
}

func TestBroadcast_ReachesShardsOnEveryInstance(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	a, b := startHost(t, m), startHost(t, m)
	meshtest.Eventually(t, "one shard each", func() bool { return len(a.Owned.All()) == 1 && len(b.Owned.All()) == 1 })
	for _, when := range []string{"with two instances", "during failover"} {
		got, err := shardhost.Broadcast(meshtest.Context(t), b, nameRequest, protocol.Empty{})
		must(t, errors.Join(err, a.Stop(meshtest.Context(t))))
		wantEqual(t, when, got, []string{"dlq-00", "dlq-01"})
	}
	wantEqual(t, "Start after Stop", protocol.CodeOf(a.Start(t.Context(), nil)), protocol.CodeConflict)
}

func TestHost_ReportsSumOfShards(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	shards := startHost(t, m).Owned.All()
	store(t, shards[0], "/queue/e/b", "1")
	store(t, shards[0], "/queue/e/a", "12")
	store(t, shards[1], "/queue/e/a", "123")

	page := request[wire.QueuesPage](t, m, wire.OpDLQQueues.Subject, wire.QueuesRequest{Limit: 1})
	wantEqual(t, "queues", page.Queues, []wire.QueueInfo{
		{Queue: "/queue/e/a", Execution: "e", Route: "a", Dead: 2, Bytes: 5, Counters: map[string]uint64{wire.CountPublished: 2}},
	})
	wantEqual(t, "More", page.More, true)
	stats := request[wire.Stats](t, m, wire.OpStats.Subject, protocol.Empty{})
	wantEqual(t, "gauges", stats.Gauges, map[string]float64{
		"messages_dead": 3, "messages_in_handover": 0, "stored_bytes": 6, "queues": 3, "shards": 2, "overdue_seconds": 0,
	})
}

// A shard stays open on a frozen or partitioned instance after its lease has passed to another one.
func TestHost_DoesNotReplyForShardWithoutLease(t *testing.T) {
	t.Parallel()
	const name = "dlq-02" // not assigned to the instance
	m, ctx := shardhosttest.Start(t), meshtest.Context(t)
	h := startHost(t, m)
	js, err := jetstream.New(m.Conn)
	must(t, err)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "STALE", Subjects: []string{shardmap.Subject("dlq", name)}, AllowDirect: true})
	must(t, err)
	stale, err := h.Owned.Open(ctx, ledger.Options{Conn: m.Conn, Stream: "STALE", Name: name, Owner: "stale"}, &owner{})
	must(t, err)
	defer func() { must(t, stale.Stop(ctx)) }()
	must(t, errors.Join(h.ServeShard(ctx, stale), h.Mesh.Flush(ctx)))
	store(t, stale, "/queue/e/a", "1")

	held := wire.ShardCoverage{Shards: []string{"dlq-00", "dlq-01"}, Total: 2}
	queues := request[wire.QueuesPage](t, m, wire.OpDLQQueues.Subject, wire.QueuesRequest{})
	wantEqual(t, "coverage of queues", queues.ShardCoverage, held)
	wantEqual(t, "queues", len(queues.Queues), 0)
	for _, verb := range []string{nameRequest.Verb, wire.VerbAudit} {
		_, err := mesh.Request[json.RawMessage](ctx, m.Conn, wire.SubjectDLQShard+name+"."+verb, protocol.Empty{})
		wantEqual(t, verb+" request is refused", protocol.CodeOf(err) == protocol.CodeUnavailable && !mesh.IsNoResponders(err), true)
	}
	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond) // ends the retries
	defer cancel()
	_, err = shardhost.SendRequest(brief, h, name, nameRequest, protocol.Empty{})
	wantEqual(t, "request from the same instance", protocol.CodeOf(err), protocol.CodeUnavailable)
}

func TestHost_IsReadyOnceRouterHasStarted(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	h := startHost(t, m)
	ready := func() bool { return request[wire.Ready](t, m, wire.OpReady.Subject, protocol.Empty{}).Ready }
	wantEqual(t, "readiness without a router", ready(), false)
	m.StartRouter(2)
	meshtest.Eventually(t, "ready", ready)
	wantEqual(t, "router shards", h.Routers.All(), []string{"router-00", "router-01"})
}

func TestAwait_DistinguishesUnknownOutcome(t *testing.T) {
	t.Parallel()
	h := startHost(t, shardhosttest.Start(t))
	s := h.Owned.Get("dlq-00")
	running, result := make(chan struct{}), make(chan error)
	go func() {
		_, err := shardhost.Await(t.Context(), s, func(*owner, func(int)) { close(running) })
		result <- err
	}()
	<-running
	must(t, h.Stop(meshtest.Context(t)))
	wantEqual(t, "call that ran", protocol.CodeOf(<-result), protocol.CodeTimeout)
	_, err := shardhost.Query(t.Context(), s, func(*owner) int { return 0 })
	wantEqual(t, "call that did not run", protocol.CodeOf(err), protocol.CodeUnavailable)
}

func TestRunAdminOp_CarriesBoundAcrossBatches(t *testing.T) {
	t.Parallel()
	op := shardhost.Request[*owner, shardhost.AdminBatch, shardhost.AdminBatchResult]{
		Handle: func(_ context.Context, _ *shard, b shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
			return shardhost.AdminBatchResult{Count: 10, Refused: 1, Until: 7, More: b.Until != 7}, nil
		},
	}
	got, err := shardhost.RunAdminOp(meshtest.Context(t), startHost(t, shardhosttest.Start(t)), op, shardhost.AdminBatch{})
	must(t, err)
	wantEqual(t, "result of two batches on two shards", got, shardhost.AdminBatchResult{Count: 40, Refused: 2})
}

func TestHistorySearcher_ListsFilteredSubscriptions(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	id := store(t, startHost(t, m).Owned.Get("dlq-01"), "t::@reached", `{"v":1}`)
	subscription := func(group string, v int, since time.Time) (s wire.SubscriptionInfo) {
		s.Topic, s.Queue, s.Since, s.Filters = "t", "t::@"+group, since, fmt.Appendf(nil, `{"input.v":{"$eq":%d}}`, v)
		return s
	}
	early, late := time.Unix(1, 0), time.Now().Add(time.Hour)
	serve(t, m, wire.OpSubscription.Subject, wire.SubscriptionsPage{Subscriptions: []wire.SubscriptionInfo{
		subscription("reached", 2, early), subscription("filtered", 2, early), subscription("late", 2, late),
		subscription("mixed", 2, early), subscription("mixed", 1, early),
	}})
	got := request[wire.HistoryReply](t, m, wire.HistorySubject("dlq"), wire.HistoryRequest{MessageID: id})
	if len(got.Histories) != 1 || got.Histories[0].Ledger != "dlq-01" || len(got.Filtered) != 1 || got.Filtered[0].Queue != "t::@filtered" {
		t.Errorf("got %+v, want one history in dlq-01 and only t::@filtered excluded", got)
	}
}

func TestQueryRouterShards_ReportsUnownedShard(t *testing.T) {
	t.Parallel()
	m := shardhosttest.Start(t)
	serve(t, m, wire.SubjectRouterShard+"router-01.list", wire.DLQPage{Total: 3})
	replies, missing, err := shardhost.QueryRouterShards[wire.DLQPage](meshtest.Context(t), m.Conn, shardhost.NewRouterShards(2), "", "list", protocol.Empty{})
	must(t, err)
	wantEqual(t, "replies", replies, []wire.DLQPage{{}, {Total: 3}})
	wantEqual(t, "code", protocol.CodeOf(missing.Err()), protocol.CodeUnavailable)
}

// Host.Stop stops the endpoints before the lease manager, so the manager may still open a shard in
// between. Serving that shard must fail cleanly.
func TestHost_StopsWhileShardOpens(t *testing.T) {
	t.Parallel()
	h := startHost(t, shardhosttest.Start(t))
	ctx := meshtest.Context(t)
	must(t, h.Mesh.Stop(ctx))
	if err := h.ServeShard(ctx, h.Owned.All()[0]); err == nil {
		t.Error("serving a shard after the endpoints stopped: got nil, want an error")
	}
}

// A ledger's epoch counts its opens, starting at 1.
func TestLedgerCounts_FirstOpenIsNoFailover(t *testing.T) {
	t.Parallel()
	s := startHost(t, shardhosttest.Start(t)).Owned.All()[0]
	uncounted, err := shardhost.Query(meshtest.Context(t), s, func(o *owner) uint64 {
		return o.ledger.Epoch() - shardhost.LedgerCounts(o.ledger).Failovers
	})
	must(t, err)
	wantEqual(t, "opens that are not counted as failovers", uncounted, 1)
}
