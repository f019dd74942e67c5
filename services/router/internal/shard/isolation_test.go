package shard

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const largeBacklog = 5 * shardhost.StepSize

// fill commits n messages to a queue, and returns their ids.
func (f *fixture) fill(queue string, n int) (ids []protocol.MessageID) {
	f.t.Helper()
	f.must(f.Commit(meshtest.Context(f.t), func() (err error) {
		for i := range n {
			ids = append(ids, uuid.New())
			err = cmp.Or(err, f.shard.stager.StoreInLedger(queue, &message.Message{ID: ids[i]}))
		}
		return err
	}))
	return ids
}

// cancelCounter counts the messages that cancellations visit, by the number of live messages at that time, which
// changes with each commit.
type cancelCounter struct {
	executionShard
	byCommit map[int64]int
}

func (c cancelCounter) Cancel(e *broker.Entry, actor string) {
	live, _ := c.ledger.Live()
	c.byCommit[live]++
	c.executionShard.Cancel(e, actor)
}

// cancelCounting cancels the test's execution, and returns the number of visited messages in each batch.
func (f *fixture) cancelCounting() []int {
	f.t.Helper()
	byCommit := map[int64]int{}
	f.run(func(sh *shard) { sh.executions.Shard = cancelCounter{executionShard{sh}, byCommit} })
	shardtest.Equal(f.t, "deletion is pending", f.wantState(cancelAndWait, protocol.ExecutionCancelled).DeletionPending, false)
	return slices.Collect(maps.Values(byCommit))
}

func TestCancel_DiscardsOneBatchPerCommitWithoutDeliveries(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	deliveries := f.subscribe(orders)
	f.fill(orders, largeBacklog)
	f.fill("/queue/other/r", 100)
	f.receive(deliveries)
	if got, want := f.cancelCounting(), slices.Repeat([]int{shardhost.StepSize}, 5); !slices.Equal(got, want) {
		t.Errorf("got the batches %v, want %v", got, want)
	}
	shardtest.Equal(t, "discarded", f.wantState(getStatus, protocol.ExecutionCancelled).Discarded, largeBacklog)
	f.must(f.env.Conn.Publish(deliveries.Subject, []byte("end")))
	shardtest.Equal(t, "message after the first delivery", string(f.receive(deliveries).Data), "end")
	f.wantCounts("after the cancellation", "/queue/other/r", counts{ready: 100, published: 100})
}

func TestCancel_ContinuesAfterReopen(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.fill(orders, largeBacklog)
	f.run(func(sh *shard) { sh.executions.Shard = stuckShard{executionShard{sh}} })
	f.wantState(wire.ExecutionRequest{Cancel: true}, protocol.ExecutionCancelled)
	f.reopen()
	deliveries := f.subscribe(orders)
	shardtest.Equal(t, "discarded", f.wantState(cancelAndWait, protocol.ExecutionCancelled).Discarded, largeBacklog)
	f.must(f.env.Conn.Publish(deliveries.Subject, []byte("end")))
	shardtest.Equal(t, "first message", string(f.receive(deliveries).Data), "end")
}

// stuckShard can discard only every other message.
type stuckShard struct{ executionShard }

func (s stuckShard) Cancel(e *broker.Entry, actor string) {
	if e.Key%2 == 0 {
		s.executionShard.Cancel(e, actor)
	}
}

// stepCounter counts the calls of Exec.
type stepCounter struct {
	*Handle
	steps *int
}

func (c stepCounter) Exec(ctx context.Context, step func()) error {
	*c.steps++
	return c.Handle.Exec(ctx, step)
}

func TestControls_TakeStepsOnlyForOwnQueue(t *testing.T) {
	t.Parallel()
	f, ctx := newFixture(t, nil), meshtest.Context(t)
	const large = "/queue/other/r"
	others, own := f.fill(large, largeBacklog), f.fill(orders, 100)
	c, steps := f.Controls(), 0
	c.Peeker.Caller = stepCounter{f.Handle, &steps} // all controls share it
	for _, tc := range []struct {
		step control.CancelStep
		want int
	}{
		{control.CancelStep{Queue: orders, ID: own[99]}, 1},
		{control.CancelStep{Queue: large, ID: others[largeBacklog-1]}, 3},
		{control.CancelStep{Queue: large, ID: others[0]}, 1},
		{control.CancelStep{ID: others[1]}, 6},
	} {
		steps = 0
		if got, err := c.Canceler.Cancel(ctx, tc.step); err != nil || got.Ready != 1 || steps != tc.want {
			t.Errorf("%+v: got %+v and %v in %d steps, want one ready message in %d", tc.step, got, err, steps, tc.want)
		}
	}
	for queue, want := range map[string]int{orders: 3, large: 7} {
		steps = 0
		_, err := c.Peeker.Peek(ctx, control.PeekStep{Queue: queue, Limit: 1, Brief: true})
		f.must(err)
		shardtest.Equal(t, "steps of a peek at "+queue, steps, want)
	}
}

func (f *fixture) limitRoutes(n int) { f.run(func(sh *shard) { sh.executions.Routes.Max = n }) }

func (f *fixture) isOverLimit(route string) bool {
	f.t.Helper()
	_, reply := f.publish(scope.ScopedName(runID, route), "")
	return strings.Contains(reply, string(protocol.CodeLimitExceeded)) && strings.Contains(reply, "limits.execution_routes")
}

func TestRouteLimit_RefusesOnlyNewRoutes(t *testing.T) {
	t.Parallel()
	f, ctx, extra := newFixture(t, nil), meshtest.Context(t), scope.ScopedName(runID, "c")
	f.limitRoutes(2)
	shardtest.Equal(t, "refusals", [3]bool{f.isOverLimit("a"), f.isOverLimit("b"), f.isOverLimit("c")}, [3]bool{false, false, true})
	f.reopen()
	f.limitRoutes(1)
	shardtest.Equal(t, "refusals above a lowered limit", [2]bool{f.isOverLimit("b"), f.isOverLimit("c")}, [2]bool{false, true})
	_, err := f.Validate(ctx, wire.ValidateRequest{Subscriptions: []wire.Subscription{{Queue: extra}}})
	shardtest.Equal(t, "subscription", protocol.CodeOf(err), protocol.CodeLimitExceeded)
	_, err = f.Validate(ctx, wire.ValidateRequest{Subscriptions: []wire.Subscription{{Queue: "/queue/*/a"}, {Queue: "/queue/*/b"}, {Queue: "/queue/other/c"}}})
	f.must(err)
	f.wantCode(closeWithFinal(runID, "c", nil), protocol.CodeLimitExceeded)
	shardtest.Equal(t, "routes", len(f.wantState(getStatus, protocol.ExecutionOpen).Routes), 2)
}

func TestRouteLimit_RefusesWholeStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	q := startOrder(clientwire.ExecutionStartRequest{Input: []protocol.StageMessage{{Route: "a"}, {Route: "a"}}})
	f.limitRoutes(1)
	f.wantCode(q, protocol.CodeLimitExceeded)
	f.wantState(getStatus, "")
	f.limitRoutes(2)
	f.wantState(q, protocol.ExecutionRunning)
}
