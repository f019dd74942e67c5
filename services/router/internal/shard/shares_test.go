package shard

import (
	"strconv"
	"testing"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

// testQuota is the memory quota of newSecuredFixture. It holds 2,048 messages.
const testQuota = 1 << 20

// newSecuredFixture returns a shard with users. A frame of follow-ups names a route, which gets 100 messages.
func newSecuredFixture(t *testing.T, l limits.Limits) *fixture {
	t.Helper()
	f := newFixture(t, nil)
	f.configure = func(env *Env) {
		env.Limits = limits.NewEnforcer(l, 2*testQuota)
		env.Limits.PerUser = true
		env.Parser = fanOutParser{}
	}
	f.reopen()
	return f
}

// fanOutParser reads a frame as the name of a route that gets 100 follow-ups.
type fanOutParser struct{ fakeParser }

func (fanOutParser) ParseFollowUps(execution string, route []byte) (all []publish.Request, _ error) {
	for range 100 {
		all = append(all, publish.Request{Message: message.Message{ID: uuid.New()}, Route: &publish.Route{Queue: scope.ScopedName(execution, string(route))}})
	}
	return all, nil
}

// publishAs publishes up to n messages of one byte, and returns how many were stored before a quota refused one.
func (f *fixture) publishAs(user, queue string, n int) int {
	f.t.Helper()
	replies := f.newInbox()
	for i := range n {
		m := message.Message{ID: uuid.New(), Publisher: user, Body: []byte("x")}
		f.must(f.Submit(&publish.Request{Message: m, Route: &publish.Route{Queue: queue}, Reply: replies.Subject, Size: 1}))
		if refusal := protocol.ParseErrorBody(f.receive(replies).Data); refusal != nil {
			shardtest.Equal(f.t, "code", refusal.Code, protocol.CodeQuotaExceeded)
			return i
		}
	}
	return n
}

// emit acknowledges the next delivery of a queue with follow-ups for a route, and reports whether they were stored.
func (f *fixture) emit(deliveries *nats.Subscription, queue, route string) (isStored bool) {
	f.t.Helper()
	header := nats.Header{protocol.HeaderOutcome: {string(protocol.Acknowledged)}, clientwire.HeaderFollowUps: {"1"}}
	f.HandleOutcome(&nats.Msg{Subject: f.receive(deliveries).Reply, Header: header, Data: []byte(route)})
	f.must(f.Commit(meshtest.Context(f.t), func() error {
		isStored = f.shard.emitter.Err(f.shard.queues.Lookup(queue)) == nil
		return nil
	}))
	return isStored
}

func (f *fixture) accountOf(user string) (usage wire.Usage) {
	f.run(func(sh *shard) { usage = sh.ledger.AccountUsage(message.PublisherHash(user), sh.clock.Wall) })
	return usage
}

func TestShares_FanOutLeavesRoomForOthers(t *testing.T) {
	t.Parallel()
	const first = "/queue/large/first"
	for name, c := range map[string]struct {
		user, other string
		route       func(i int) string
		want        int // acknowledgments until the fan-out waits
	}{
		"slow stage":               {"a", "b", func(int) string { return "slow" }, 14},
		"slow stage without users": {"", "", func(int) string { return "slow" }, 16},
		"cycle":                    {"a", "b", func(int) string { return "first" }, 16},
		"always an empty stage":    {"a", "b", strconv.Itoa, 25},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, stored := newSecuredFixture(t, limits.Limits{}), 0
			deliveries := f.subscribe(first)
			f.publishAs(c.user, first, 30)
			for f.emit(deliveries, first, c.route(stored)) {
				stored++
			}
			shardtest.Equal(t, "acknowledgments", stored, c.want)
			shardtest.Equal(t, "publishes of another run", f.publishAs(c.other, orders, 20), 20)
			shardtest.Equal(t, "its follow-ups are stored", f.emit(f.subscribe(orders), orders, "next"), true)
		})
	}
}

func TestShares_FullPipelineDrainsBesideFullUsers(t *testing.T) {
	t.Parallel()
	f := newSecuredFixture(t, limits.Limits{})
	deliveries := f.subscribe(orders)
	f.publishAs("a", orders, 2048)
	for _, user := range []string{"b", "c", "d"} {
		if got := f.publishAs(user, scope.ScopedName(user, "r"), 2048); got < 100 {
			t.Errorf("user %s: got %d publishes, want at least 100", user, got)
		}
	}
	shardtest.Equal(t, "follow-ups are stored", f.emit(deliveries, orders, "next"), true)
}

func TestFollowUps_NewCycleGetsReserveAtFullQuota(t *testing.T) {
	t.Parallel()
	const ping, pong = "/queue/cycle/ping", "/queue/cycle/pong"
	f := newSecuredFixture(t, limits.Limits{})
	f.fill(ping, 900)
	f.fill(pong, 900)
	shardtest.Equal(t, "follow-ups of the first stage are stored", f.emit(f.subscribe(ping), ping, "pong"), false)
	shardtest.Equal(t, "those that close the cycle are stored", f.emit(f.subscribe(pong), pong, "ping"), true)
}

func TestShares_FollowUpsCountTowardUserOfRunAfterReopen(t *testing.T) {
	t.Parallel()
	f := newSecuredFixture(t, limits.Limits{})
	deliveries := f.subscribe(orders)
	f.publishAs("a", orders, 1)
	f.emit(deliveries, orders, "next")
	f.reopen()
	want := ledger.EstimateUsage(100, 0).Memory + 2*ledger.MemoryPerQueue + ledger.MemoryPerMetadata
	f.run(func(sh *shard) {
		key := wire.ExecutionKeyPrefix + runID
		want += int64(len(key) + len(sh.ledger.Metadata(key)))
	})
	shardtest.Equal(t, "memory", f.accountOf("a").Memory, want)
}

func TestShares_FinalStagesOfClosesRefuseOnlyTheirUser(t *testing.T) {
	t.Parallel()
	const runs = 40
	f, closed := newSecuredFixture(t, limits.Limits{}), 0
	for i := range runs {
		f.publishAs("a", scope.ScopedName(strconv.Itoa(i), "r"), 1)
	}
	for i := range runs {
		q := closeWithFinal(strconv.Itoa(i), "done", make([]byte, 32_000))
		q.User = "a"
		if _, err := f.Executions().Handle(meshtest.Context(t), q); protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			f.must(err)
			closed++
		}
	}
	shardtest.Equal(t, "final stages", closed, 28)
	f.reopen()
	shardtest.Equal(t, "publishes of their user", f.publishAs("a", orders, 1), 0)
	shardtest.Equal(t, "publishes of another user", f.publishAs("b", orders, 40), 40)
}

func TestStorageQuota_CountsResultsAndRefusesOnlyTheirUser(t *testing.T) {
	t.Parallel()
	const limit = 100_000
	f := newSecuredFixture(t, limits.Limits{StorageBytes: 3 * limit})
	deliveries, start := f.subscribe(orders), startOrder(clientwire.ExecutionStartRequest{})
	start.User = "a"
	f.wantState(start, protocol.ExecutionRunning)
	f.HandleOutcome(&nats.Msg{Subject: f.receive(deliveries).Reply, Data: make([]byte, limit+limit/8)})
	f.wantState(awaitEnd, protocol.ExecutionSucceeded)
	f.env.Limits.Tracker.ReportPublishers(wire.Load{Shards: map[string]wire.ShardLoad{f.name: {Publishers: f.LargestPublishers()}}})
	shardtest.Equal(t, "publishes of the result's user", f.publishAs("a", "/queue/a/r", 1), 0)
	shardtest.Equal(t, "publishes of another user", f.publishAs("b", "/queue/b/r", 20), 20)
}
