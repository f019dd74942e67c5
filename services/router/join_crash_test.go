//go:build integration

package router_test

import (
	"bytes"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router"
)

// closeOnOneShard closes the execution e1 and waits for its outcome.
func (f *fixture) closeOnOneShard() protocol.ExecutionStatus {
	q := wire.ExecutionRequest{Execution: "e1", Close: new(clientwire.Ending), WaitMs: testTimeout.Milliseconds()}
	status, err := mesh.RequestOwner[protocol.ExecutionStatus](f.timeoutContext(), f.nc, "router-00", wire.VerbExecution, q)
	f.must(err)
	return status
}

// runNestedJoins handles the route "first". Item 1 returns 1, and any other item n joins the items 1 to n-1. It returns
// the last sum, or 0 if no join had to run.
func (f *fixture) runNestedJoins() int64 {
	var last atomic.Int64
	first, items, sums := f.startWorker(queueOf("first"), nil), f.startWorker(queueOf("item"), nil), f.startWorker(queueOf("sum"), nil)
	first.ackAfter(func(m *nats.Msg) { first.finish(m, nil, joinOf(3)...) })
	items.ackAfter(func(m *nats.Msg) {
		if n, _ := strconv.Atoi(string(m.Data)); n > 1 {
			items.finish(m, nil, joinOf(n-1)...)
		} else {
			items.finish(m, m.Data)
		}
	})
	sums.ackAfter(func(m *nats.Msg) {
		sum, _ := f.sumPage(m, "")
		last.Store(int64(sum))
		sums.finish(m, []byte(strconv.Itoa(sum)))
	})
	if got := f.closeOnOneShard(); got.State != protocol.ExecutionSucceeded || got.Published != 12 || got.Acknowledged != 12 {
		f.Errorf("got %+v, want a success with 12 messages", got)
	}
	return last.Load()
}

func TestJoin_IsExactAfterCrashAtAnyCommit(t *testing.T) { //nolint:tparallel // each case starts a mesh
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", withOneShard)
	f.mustPublish("first")
	published := len(f.readLog())
	if sum := f.runNestedJoins(); sum != 4 {
		t.Fatalf("got the sum %d, want 4", sum)
	}
	frames := f.readLog()
	for cut := published; cut <= len(frames); cut++ {
		t.Run(strconv.Itoa(cut), func(t *testing.T) {
			f := newFixture(t)
			f.restoreLog(frames[:cut])
			f.startRouter("b", withOneShard)
			if sum := f.runNestedJoins(); sum != 4 && sum != 0 {
				t.Errorf("got the sum %d, want 4", sum)
			}
		})
	}
}

func TestJoin_IsNotReleasedAfterAcceptedLoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.startRouter("a", withOneShard)
	f.emitFromFirst(joinOf(2))
	f.await("the members", func() bool { return f.queue("item").Ready == 2 })
	lost := f.mustPublish("e2/r").Seq // the next owner cannot know what this commit held
	f.mustPublish("e2/r")
	f.must(first.Stop(f.timeoutContext()))
	frames := f.readLog()
	frames[lost-1].Data[9]++

	f = newFixture(t)
	f.restoreLog(frames)
	f.startRouter("b", func(o *router.Options) { o.Shards, o.AcceptLoss = 1, true })
	f.startWorker(queueOf("item"), nil).acknowledgeAll()
	f.startWorker(queueOf("sum"), nil).acknowledgeAll()
	if got := f.closeOnOneShard(); got.State != protocol.ExecutionFailed || !got.Abandoned || got.Published != 3 {
		t.Errorf("got %+v, want an abandoned execution whose join has not run", got)
	}
}

func TestResult_IsNotEmptyAfterAcceptedLoss(t *testing.T) {
	t.Parallel()
	f, result := newFixture(t), []byte("the result")
	first := f.startRouter("a", withOneShard)
	request := func(q wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
		q.Execution = "e1"
		return mesh.RequestOwner[protocol.ExecutionStatus](f.timeoutContext(), f.nc, "router-00", wire.VerbExecution, q)
	}
	p := f.startSilentWorker("r")
	_, err := request(wire.ExecutionRequest{Start: &clientwire.ExecutionStartRequest{Input: []protocol.StageMessage{{Route: "r"}}}})
	f.must(err)
	p.finish(p.next(), result, frame.FollowUp{Route: "r"})
	p.finish(p.next(), nil)
	f.closeOnOneShard()
	f.must(first.Stop(f.timeoutContext()))
	frames := f.readLog()
	for _, commit := range frames {
		if bytes.Contains(commit.Data, result) {
			commit.Data[9]++
		}
	}

	f = newFixture(t)
	f.restoreLog(frames)
	f.startRouter("b", func(o *router.Options) { o.Shards, o.AcceptLoss = 1, true })
	if got, err := request(wire.ExecutionRequest{Result: true}); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("got %+v and %v, want NOT_FOUND", got, err)
	}
}
