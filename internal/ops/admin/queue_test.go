package admin

import (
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
)

var (
	firstShard  = []string{"shard-00"}
	secondShard = []string{"shard-01"}
	bothShards  = []string{"shard-00", "shard-01"}
)

// serveQueues fakes an instance that owns some of its service's two shards. It returns at most two
// queues per page. queues must be sorted.
func serveQueues(t *testing.T, c *nats.Conn, subject string, shards []string, queues ...wire.QueueInfo) {
	t.Helper()
	meshtest.Respond(t, c, subject, func(q wire.QueuesRequest) (wire.QueuesPage, error) {
		page := wire.QueuesPage{Shards: shards, Total: 2}
		for _, one := range queues {
			if one.Queue <= q.After || q.Queue != "" && q.Queue != one.Queue || q.Topic != "" && q.Topic != one.Topic || q.Subscribers && one.Topic == "" {
				continue
			}
			if page.More = len(page.Queues) == 2; page.More {
				break
			}
			page.Queues = append(page.Queues, one)
		}
		return page, nil
	})
}

// serveMesh fakes complete services in which only the router has queues.
func serveMesh(t *testing.T, c *nats.Conn, queues ...wire.QueueInfo) {
	t.Helper()
	serveQueues(t, c, wire.OpQueues.Subject, bothShards, queues...)
	serveQueues(t, c, wire.OpDelayedQueues.Subject, bothShards)
	serveQueues(t, c, wire.OpDLQQueues.Subject, bothShards)
}

// serveExecutions fakes two routers, of which the first has the execution run and the second a newer one.
func serveExecutions(t *testing.T, c *nats.Conn) (run, newer protocol.ExecutionStatus) {
	t.Helper()
	run = protocol.ExecutionStatus{Execution: "run", StartedAt: time.Unix(1, 0).UTC()}
	newer = protocol.ExecutionStatus{Execution: "second", StartedAt: time.Unix(2, 0).UTC()}
	for e, shards := range map[*protocol.ExecutionStatus][]string{&run: firstShard, &newer: secondShard} {
		meshtest.Reply(t, c, wire.OpExecutions.Subject, wire.ExecutionsPage{
			Executions: []protocol.ExecutionStatus{*e}, Shards: shards, Total: 2,
		})
	}
	_, err := c.Subscribe(clientwire.SubjectExecutionStatus+"*", func(m *nats.Msg) {
		reply := protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeNotFound, "unknown execution"))
		if m.Subject == clientwire.SubjectExecutionStatus+"run" {
			reply = []byte("{}")
		}
		wantError(t, m.Respond(reply), "", "")
	})
	noError(t, err)
	return run, newer
}

func TestAllQueues_SumServicesAcrossPages(t *testing.T) {
	ctx, c := newClient(t)
	type info = wire.QueueInfo
	serveQueues(t, c, wire.OpQueues.Subject, firstShard, info{Queue: "a", Ready: 1}, info{Queue: "b", Ready: 2}, info{Queue: "d", Ready: 3, Counters: map[string]uint64{"n": 1}})
	serveQueues(t, c, wire.OpQueues.Subject, secondShard, info{Queue: "c", InFlight: 4})
	serveQueues(t, c, wire.OpDelayedQueues.Subject, bothShards, info{Queue: "d", Delayed: 5, Counters: map[string]uint64{"n": 2}})
	serveQueues(t, c, wire.OpDLQQueues.Subject, bothShards, info{Queue: "a", Dead: 6})

	first, err := Queues(ctx, c, wire.QueuesRequest{})
	noError(t, err)
	if len(first.Queues) != 2 || !first.More {
		t.Errorf("first page: got %+v, want it to end where the truncated reply ends", first)
	}
	all, err := AllQueues(ctx, c, nil)
	noError(t, err)
	equal(t, "queues", all, QueuePage{Queues: []info{
		{Queue: "a", Ready: 1, Dead: 6}, {Queue: "b", Ready: 2}, {Queue: "c", InFlight: 4},
		{Queue: "d", Ready: 3, Delayed: 5, Counters: map[string]uint64{"n": 3}},
	}})
	limited, err := Queues(ctx, c, wire.QueuesRequest{After: "b", Limit: 1})
	noError(t, err)
	equal(t, "limited page", limited.Queues, []info{{Queue: "c", InFlight: 4}})
	equal(t, "more", limited.More, true)
}

func TestQueues_ReportMissingServicesAndShards(t *testing.T) {
	ctx, c := newClient(t)
	_, err := Queues(ctx, c, wire.QueuesRequest{})
	wantError(t, err, protocol.CodeUnavailable, "the router service is unavailable; the retry service is unavailable")

	serveQueues(t, c, wire.OpQueues.Subject, bothShards, wire.QueueInfo{Queue: "a", Ready: 1}, wire.QueueInfo{Queue: "b", PartialReason: "broker"})
	serveQueues(t, c, wire.OpDLQQueues.Subject, bothShards)
	page, err := Queues(ctx, c, wire.QueuesRequest{})
	noError(t, err)
	const reason = "the retry service is unavailable"
	equal(t, "page", page, QueuePage{Missing: mesh.Missing{reason}, Queues: []wire.QueueInfo{
		{Queue: "a", Ready: 1, PartialReason: reason, Unknown: []string{"delayed", "in_handover", "bytes"}},
		{Queue: "b", PartialReason: "broker", Unknown: []string{"ready", "delayed", "dead", "in_handover", "bytes"}},
	}})

	serveQueues(t, c, wire.OpDelayedQueues.Subject, firstShard, wire.QueueInfo{Queue: "a", Delayed: 2})
	var wg sync.WaitGroup // each call waits for slowReplyTimeout
	wg.Go(func() {
		page, err := Queues(ctx, c, wire.QueuesRequest{})
		wantError(t, err, "", "")
		equal(t, "missing", page.Missing, mesh.Missing{"the retry service did not respond for 1 of its 2 shards"})
		equal(t, "queue on the shard that responded", page.Queues[0], wire.QueueInfo{Queue: "a", Ready: 1, Delayed: 2})
	})
	wg.Go(func() {
		_, err := TopicStats(ctx, c, []Source{{Topic: "t"}})
		wantError(t, err, protocol.CodeUnavailable, "1 of its 2 shards")
	})
	wg.Go(func() { wantError(t, CheckExists(ctx, c, Source{Queue: "/jobs/on-the-missing-shard"}), "", "") })
	wg.Wait()
}

func TestQueues_IncludeShardAfterHandover(t *testing.T) {
	ctx, c := newClient(t)
	serveQueues(t, c, wire.OpDelayedQueues.Subject, bothShards)
	serveQueues(t, c, wire.OpDLQQueues.Subject, bothShards)
	var hasReplied atomic.Bool
	meshtest.Respond(t, c, wire.OpQueues.Subject, func(wire.QueuesRequest) (wire.ShardCoverage, error) {
		if hasReplied.Swap(true) {
			return wire.ShardCoverage{Shards: bothShards, Total: 2}, nil
		}
		return wire.ShardCoverage{Shards: firstShard, Total: 2}, nil
	})
	page, err := Queues(ctx, c, wire.QueuesRequest{})
	noError(t, err)
	equal(t, "missing", len(page.Missing), 0)
}

func TestExecutions_MergeRoutersInRequestedOrder(t *testing.T) {
	ctx, c := newClient(t)
	run, newer := serveExecutions(t, c)
	page, err := AllExecutions(ctx, c, wire.ExecutionsRequest{})
	noError(t, err)
	equal(t, "by id", page.Executions, []protocol.ExecutionStatus{run, newer})

	q := wire.ExecutionsRequest{Newest: true, Limit: 1}
	page, err = Executions(ctx, c, q)
	noError(t, err)
	equal(t, "newest", page.Executions, []protocol.ExecutionStatus{newer})
	equal(t, "next", page.Next, q.SortKey(newer.Execution, newer.StartedAt))

	_, err = Executions(ctx, c, wire.ExecutionsRequest{State: "purged"})
	wantError(t, err, protocol.CodeInvalidArgs, "invalid execution state")
}

func TestResolve_KeepsExistingSources(t *testing.T) {
	ctx, c := newClient(t)
	sources, err := Resolve(ctx, c, "mail")
	noError(t, err)
	equal(t, "without services", sources, []Source{{Queue: "/jobs/mail"}, {Topic: "mail"}, {Execution: "mail"}})

	serveMesh(t, c, wire.QueueInfo{Queue: "/jobs/mail"}, wire.QueueInfo{Queue: "/jobs/shop.default"}, wire.QueueInfo{Queue: "orders::@billing", Topic: "orders"})
	serveExecutions(t, c)
	for name, want := range map[string]Source{
		"mail": {Queue: "/jobs/mail"}, "orders": {Topic: "orders"}, "run": {Execution: "run"}, "default": {Queue: "/jobs/default"},
		"shop.default": {Queue: "/jobs/shop.default"}, // not a valid execution id
	} {
		sources, err := Resolve(ctx, c, name)
		noError(t, err)
		equal(t, name, sources, []Source{want})
	}
	_, err = Resolve(ctx, c, "mial")
	wantError(t, err, protocol.CodeNotFound, "did you mean queue mail?")
	wantError(t, CheckExists(ctx, c, Source{Topic: "unrelated"}), protocol.CodeNotFound, "waybill queue ls")
}

func TestTopics_GroupQueuesByBareName(t *testing.T) {
	ctx, c := newClient(t)
	serveMesh(t, c,
		wire.QueueInfo{Queue: "/jobs/mail", Consumers: 3},
		wire.QueueInfo{Queue: "/queue/run/parse", Dead: 1},
		wire.QueueInfo{Queue: "orders::@a", Topic: "orders", Receiving: true, Ready: 1, Delayed: 2, Dead: 2},
		wire.QueueInfo{Queue: "orders::@b", Topic: "orders", InFlight: 4, InHandover: 8, Dead: 3},
	)
	kindOf := func(string) string { return "k" }
	topics, err := Topics(ctx, c, kindOf)
	noError(t, err)
	equal(t, "topics", topics, []wire.TopicSummary{{Name: "mail", BrokerType: "k", Subscribers: 3}, {Name: "orders", BrokerType: "k", Subscribers: 1}})
	dead, err := DeadTopics(ctx, c, kindOf)
	noError(t, err)
	equal(t, "dead topics", dead, []wire.DLQTopic{{Topic: "/queue/run/parse", BrokerType: "k", Messages: 1}, {Topic: "orders", BrokerType: "k", Messages: 5}})
	stats, err := TopicStats(ctx, c, []Source{{Topic: "orders"}})
	noError(t, err)
	equal(t, "stats", stats, wire.TopicStats{Depth: 15, Dead: 5})
}

func TestSources_ParseNames(t *testing.T) {
	for name, want := range map[string][]Source{
		"mail":              {{Queue: "/jobs/mail"}, {Topic: "mail"}},
		"/jobs/mail":        {{Queue: "/jobs/mail"}},
		"/topic/orders":     {{Topic: "orders"}},
		"run/parse":         {{Queue: "/queue/run/parse"}},
		"/queue/run/parse":  {{Queue: "/queue/run/parse"}},
		"orders::@billing":  {{Queue: "orders::@billing"}},
		"orders::observer:": nil,
		"run/":              nil,
		"":                  nil,
	} {
		got, err := Sources(name)
		if err != nil {
			got = nil
		}
		equal(t, strconv.Quote(name), got, want)
	}
}

func TestQueueName_ErrorShowsExampleNames(t *testing.T) {
	const want = `invalid queue name "run::parse": expected a name such as /jobs/mail`
	_, err := QueueName("run::parse")
	if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want INVALID_ARGS: %s", err, want)
	}
}
