package queue_test

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func TestSelector_AlternatesQueuesAndConsumers(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w1", wire.Subscription{Queue: "a", Concurrency: 2})
	f.Subscribe("w2", wire.Subscription{Queue: "a"})
	f.Subscribe("w3", wire.Subscription{Queue: "b", Concurrency: 9})
	for _, body := range []string{"a1", "a2", "a3", "a4", "b1", "b2"} {
		f.Enqueue(body[:1], 0, body)
	}
	shardtest.Equal(t, "deliveries", f.Deliveries(), "a1>w1 b1>w3 a2>w2 b2>w3 a3>w1")
}

func TestFIFO_DeliversOnePerGroupAndKeepsRequeuedPosition(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	a1, q := f.Enqueue("q", 1, "a1"), f.Queues.Lookup("q")
	f.Enqueue("q", 1, "a2")
	f.Enqueue("q", 2, "b1")
	shardtest.Equal(t, "first deliveries", f.Deliveries(), "a1>w b1>w")
	q.Add(a1)
	shardtest.Equal(t, "after a requeue", f.Deliveries(), "a1>w")
	f.Backlog.Settle(a1, q, ledger.Acknowledged)
	shardtest.Equal(t, "settlement", f.Builtin.Ops(), "sync acknowledged a1")
	shardtest.Equal(t, "before the commit", f.Deliveries(), "")
	q.MarkFinished(a1)
	shardtest.Equal(t, "after the commit", f.Deliveries(), "a2>w")
}

func TestFIFO_BlockedGroupDeliversOnlyItsRedrivenDeadLetter(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	q := f.Queues.Lookup("q")
	q.Block(1, protocol.MessageID{2})
	f.Enqueue("q", 1, "successor")
	shardtest.Equal(t, "while blocked", f.Deliveries(), "")
	redriven := f.Enqueue("q", 1, "redriven")
	shardtest.Equal(t, "after the redrive", f.Deliveries(), "redriven>w")
	q.MarkFinished(redriven)
	q.Unblock(1)
	shardtest.Equal(t, "after unblocking", f.Deliveries(), "successor>w")
}

func TestFIFO_BlockedGroupKeepsEveryRedrivenCopy(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	q, copies := f.Queues.Lookup("q"), make([]*broker.Entry, 3)
	q.Block(1, protocol.MessageID{9})
	for i := range copies {
		copies[i] = f.NewEntry(f.Builtin, "q", 1, strconv.Itoa(i))
		copies[i].ID = protocol.MessageID{9}
		q.Add(copies[i])
	}
	for i, e := range copies {
		shardtest.Equal(t, "deliveries", f.Deliveries(), strconv.Itoa(i)+">w")
		q.MarkFinished(e)
		q.Unblock(1)
	}
}

func TestFIFO_GroupWaitsForRecovery(t *testing.T) {
	f := shardtest.New(t)
	replayed := f.NewEntry(f.Builtin, "q", 1, "replayed")
	q := f.Queues.Of(replayed)
	q.HoldForRecovery(replayed)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.Enqueue("q", 1, "same")
	f.Enqueue("q", 2, "other")
	shardtest.Equal(t, "during recovery", f.Deliveries(), "other>w")
	q.FinishRecovery()
	shardtest.Equal(t, "after recovery", f.Deliveries(), "replayed>w")
}

func TestSelector_DefersForBusyFilterAndSettlesUnmatched(t *testing.T) {
	f := shardtest.New(t)
	for _, id := range []string{"1", "2"} {
		sub := wire.Subscription{Queue: "q"}
		sub.Filters = []byte(`{"input.k":{"$eq":` + id + `}}`)
		f.Subscribe("w"+id, sub)
	}
	for _, body := range []string{`{"k":1}`, `{"k":1,"n":2}`, `{"k":3}`, `{"k":2}`} {
		f.Enqueue("q", 0, body)
	}
	shardtest.Equal(t, "before the workers are loaded", f.Deliveries()+f.Builtin.Ops(), `{"k":1}>w1`)
	f.Queues.MarkRegistryLoaded()
	shardtest.Equal(t, "afterwards", f.Deliveries(), `{"k":2}>w2`)
	shardtest.Equal(t, "settled", f.Builtin.Ops(), `filtered {"k":3}`)
	q := f.Queues.Lookup("q")
	q.Consumers[0].InFlight = 0
	f.Queues.MarkDispatchable(q)
	shardtest.Equal(t, "once w1 has capacity", f.Deliveries(), `{"k":1,"n":2}>w1`)
}

func TestJobRouter_JobWithoutWorkerDoesNotBlockOthers(t *testing.T) {
	f := shardtest.New(t)
	serve := func(function string) {
		served := clientwire.ServedFunction{Deliver: "deliver." + function,
			Namespace: protocol.DefaultNamespace, ID: function}
		f.Jobs.SyncWorker(workers.JobWorker{Worker: &workers.Worker{ID: "w" + function}, Functions: []clientwire.ServedFunction{served}})
	}
	f.Jobs.ApplyDefinition("jobs", new(wire.DefaultQueueDefinition().QueueOptions))
	for _, function := range []string{"a", "b"} {
		e := f.Enqueue(scope.JobsQueue("jobs"), 0, function)
		f.Builtin.Messages[e].Headers = map[string][]string{protocol.HeaderFunction: {function}}
	}
	serve("b")
	shardtest.Equal(t, "without a worker for a", f.Deliveries(), "b>wb")
	shardtest.Equal(t, "unserved functions", len(f.Queues.Lookup(scope.JobsQueue("jobs")).Jobs.Unserved()), 1)
	serve("a")
	shardtest.Equal(t, "with a worker for a", f.Deliveries(), "a>wa")
}

func TestBacklog_LoadsBodiesAndSkipsUnreadable(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", wire.Subscription{Queue: "q", Concurrency: 2})
	corrupt, intact := f.Enqueue("q", 0, "corrupt"), f.Enqueue("q", 0, "intact")
	body := f.Builtin.Messages[intact]
	clear(f.Builtin.Messages)
	shardtest.Equal(t, "before loading", f.Deliveries()+f.Builtin.Ops(), "load 2")
	f.Backlog.OnLoaded(corrupt, nil, errors.New("corrupt"))
	f.Backlog.OnLoaded(intact, body, nil)
	shardtest.Equal(t, "state of the corrupt entry", queue.StateOf(corrupt), queue.StateUnreadable)
	shardtest.Equal(t, "state of the intact entry", queue.StateOf(intact), queue.StatePrefetched)
	shardtest.Equal(t, "after loading", f.Deliveries(), "intact>w")
}

func TestBacklog_ResumesEntriesWhenDue(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	e.Due = f.Clock.Wall + int64(time.Second)
	f.Backlog.Pause(e)
	shardtest.Equal(t, "deadline", f.Backlog.NextDeadline(), f.Clock.Now+int64(time.Second))
	for _, step := range []struct {
		after time.Duration
		want  string
	}{{time.Second - 1, ""}, {1, "m>w"}} {
		f.Advance(step.after)
		f.Backlog.ResumeDue()
		shardtest.Equal(t, "deliveries", f.Deliveries(), step.want)
	}
}

func TestTable_OptionsSurviveFailoverUntilQueueIsRemoved(t *testing.T) {
	old, f := shardtest.New(t), shardtest.New(t)
	old.Subscribe("w", shardtest.FIFO("q", ""))
	f.Ledger.CopyMetadata(old.Ledger)
	q := f.Queues.RestoreOptions()[0]
	q.ApplyOptions()
	shardtest.Equal(t, "FIFO after the failover", q.IsFIFO(), true)
	f.Queues.Remove(q)
	shardtest.Equal(t, "owned after removal", f.Queues.Owns(q), false)
	shardtest.Equal(t, "queues with options", len(f.Queues.RestoreOptions()), 0)
}

func TestFIFO_ConversionWaitsForOutstandingEntries(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	running, q := f.Enqueue("q", 1, "running"), f.Queues.Lookup("q")
	f.Enqueue("q", 1, "same")
	f.Enqueue("q", 2, "other")
	shardtest.Equal(t, "before the conversion", f.Deliveries(), "running>w")
	f.Fake.Shard.Outstanding = []*broker.Entry{running}
	f.Subscribe("fifo", shardtest.FIFO("q", ""))
	shardtest.Equal(t, "after the conversion", f.Deliveries(), "other>fifo")
	q.MarkFinished(running)
	shardtest.Equal(t, "after the running entry has finished", f.Deliveries(), "same>fifo")
}

func TestJobRouter_RestrictedWorkerGetsOnlyPermittedQueues(t *testing.T) {
	f := shardtest.New(t)
	served := clientwire.ServedFunction{Deliver: "deliver.f",
		Namespace: protocol.DefaultNamespace, ID: "f"}
	w := &workers.Worker{ID: "w"}
	permit := func(queues ...string) {
		f.Jobs.SyncWorker(workers.JobWorker{
			Worker: w, Functions: []clientwire.ServedFunction{served},
			Restrictions: wire.Restrictions{Queues: queues, Namespaces: []string{protocol.DefaultNamespace}},
		})
	}
	enqueue := func(name string) {
		f.Jobs.ApplyDefinition(name, new(wire.DefaultQueueDefinition().QueueOptions))
		e := f.Enqueue(scope.JobsQueue(name), 0, name)
		f.Builtin.Messages[e].Headers = map[string][]string{protocol.HeaderFunction: {"f"}}
	}
	permit("a")
	enqueue("a")
	enqueue("b")
	shardtest.Equal(t, "deliveries", f.Deliveries(), "a>w")
	b := f.Queues.Lookup(scope.JobsQueue("b"))
	shardtest.Equal(t, "consumers of b", len(b.Consumers), 0)
	shardtest.Equal(t, "demand of b", b.TotalConcurrency(), 0)
	shardtest.Equal(t, "workers that the recovery of b waits for", len(f.Jobs.WorkersOf(b)), 0)
	permit("b")
	enqueue("a")
	shardtest.Equal(t, "deliveries after the restrictions changed", f.Deliveries(), "b>w")
}

func TestBacklog_LimitsBytesBeingLoaded(t *testing.T) {
	f := shardtest.New(t)
	var entries []*broker.Entry
	for _, name := range []string{"a", "b"} {
		f.Subscribe(name, wire.Subscription{Queue: name})
		e := f.Enqueue(name, 0, name)
		e.Size = 32 << 20
		entries = append(entries, e)
	}
	body := f.Builtin.Messages[entries[0]]
	clear(f.Builtin.Messages)
	shardtest.Equal(t, "at the limit", f.Deliveries()+f.Builtin.Ops(), "load 1")
	f.Backlog.OnLoaded(entries[0], body, nil)
	shardtest.Equal(t, "deliveries after the first load", f.Deliveries(), "a>a")
	shardtest.Equal(t, "state of the second entry", queue.StateOf(entries[1]), queue.StateLoading)
}
