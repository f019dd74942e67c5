package execution

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// cleaner deletes what an execution no longer needs from the shard, the other services and the remote brokers.
type cleaner struct{ table *Table }

// cleanupState is the part of a run that a cleaner uses.
type cleanupState struct {
	checkedDeadLetters int64 // see run.hasUncheckedDeadLetters
	hasLeftovers       bool  // see Table.OnEmptied
	isDrained          bool  // the remote queues that it keeps after its expiry have only dead letters
}

// deleteRemoteQueues deletes the queues of r, which accepts no more messages, from the remote brokers. A queue that must stay for
// its dead letters is consumed instead, if its other messages must be discarded.
func (cl *cleaner) deleteRemoteQueues(r *run) {
	t := cl.table
	for _, name := range r.queues {
		switch {
		case !t.Stores.IsOnRemote(name):
		case t.remains.keepsDeadLetters(r, name) && r.discardsMessages() && !r.isDrained:
			d := t.Queues.GetOrCreate(name).Demand()
			d.Window = queue.RemotePrefetch
			t.Stores.SetDemand(name, d)
		case t.remains.keepsDeadLetters(r, name):
			t.Stores.SetDemand(name, broker.Demand{})
		case t.Queues.GetOrCreate(name).Staged() == 0: // an unconfirmed publish could declare the queue again
			t.Queues.Remote.DeleteQueue(name)
		}
	}
}

// deleteEmptied deletes the queues that r has kept for dead letters, if their brokers have none.
func (cl *cleaner) deleteEmptied(r *run) {
	t := cl.table
	type keptQueue struct {
		queue.RemoteQueue
		name  string
		depth driver.Depth
	}
	var kept []*keptQueue
	for _, name := range r.queues {
		for _, rq := range t.Queues.Remote.BrokersOf(name) {
			kept = append(kept, &keptQueue{RemoteQueue: rq, name: name})
		}
	}
	var err error
	t.checks.query(r, func(ctx context.Context) {
		err = shardenv.QueryEach(kept, func(k *keptQueue) (err error) {
			k.depth, err = k.AdjustedDepth(ctx)
			return err
		})
	}, func() {
		if err != nil {
			t.checks.later(r, hintInterval)
			return
		}
		dead, others := make(map[string]int64), make(map[string]int64)
		for _, k := range kept {
			dead[k.name] += k.depth.Dead
			others[k.name] += k.depth.Ready + k.depth.Delayed + k.depth.Unacked
		}
		limit, isCounted := failedInterval, t.nowMs()-r.Ended >= driver.MaxDepthLag.Milliseconds() // a broker can omit a new dead letter
		if r.discardsMessages() && !r.isDrained {
			r.isDrained = isCounted && !slices.ContainsFunc(kept, func(k *keptQueue) bool { return others[k.name] > 0 })
			limit = pollInterval
		}
		for name, n := range dead {
			if n == 0 {
				limit = pollInterval
			}
			if n == 0 && (isCounted || t.Queues.Remote.ExpectedOnBrokers(name) <= 0) {
				t.Queues.Remote.DeleteQueue(name)
			} else {
				t.Queues.Remote.ReviewIdle(name)
			}
		}
		t.checks.later(r, limit)
	})
}

// MayTrim reports whether only the shard writes to a queue's remote broker, and none of its messages must be discarded there.
// Other programs can write to an open execution that a publish has created.
func (t *Table) MayTrim(queueName string) bool {
	r := t.of(queueName)
	return r != nil && !r.HasForeign && (r.StartDigest != "" || r.isClosed()) && (r.isDrained || !r.discardsMessages())
}

// cleanUp deletes all state of r except its summary. The queue of a worker that is still subscribed stays in memory.
func (cl *cleaner) cleanUp(r *run) {
	t := cl.table
	if r.purging && t.Shard.CancelAbsent(r.id) { // while the queues still have the option result_ttl_ms
		t.flush(r)
		return
	}
	var configured []*queue.Queue
	mustCommit := t.Ledger.DeleteRecords(r.id, workingRecords...)
	for _, name := range slices.Backward(slices.Clone(r.queues)) { // removing the last name moves no other
		q, at := t.Queues.Lookup(name), t.Ledger.Queue(name)
		switch {
		case t.counter.held(name) > 0 || t.Stores.IsOnRemote(name):
		case t.Ledger.Uncommitted(name) != [ledger.NumCounters]uint64{}:
			mustCommit = true
		case at != nil:
			t.Ledger.DeleteQueue(name)
			mustCommit = true
		case q == nil:
			t.Untrack(name)
		case q.HasOwnConsumer():
			q.Unlink()
		case q.HasOptions():
			configured = append(configured, q)
		default:
			t.Shard.DeleteQueue(name)
		}
	}
	switch {
	case mustCommit:
		t.flush(r)
	case t.remains.hasHoldings(r):
		cl.forgetHoldings(r)
	case len(configured) > 0:
		cl.forgetOptions(r, configured)
	case slices.ContainsFunc(r.queues, func(name string) bool { return t.remains.keepsDeadLetters(r, name) }):
		r.notify()
		cl.deleteEmptied(r)
	case !t.remains.isClean(r):
		t.checks.later(r, pollInterval)
	default:
		cl.release(r)
	}
}

// release frees the memory of r, which is clean.
func (cl *cleaner) release(r *run) {
	t := cl.table
	r.notify()
	for _, e := range t.Ledger.RecordsOf(r.id, ledger.RecordOutput) {
		t.Ledger.UncacheRecord(e)
	}
	switch {
	case len(r.queues) > 0 && r.archived != nil: // a worker is subscribed, and no event reports the end of the retention
		if _, isKept := t.History.Find("", r.id); isKept {
			t.checks.later(r, hintInterval)
		} else {
			cl.forget(r)
		}
	case len(r.queues) > 0:
	case isDiagnostic(r.id): // its id is never reused
		cl.forget(r)
	default:
		t.byApplication.remove(r)
		delete(t.active, r.id)
		t.retention.offer(r)
	}
}

// forgetHoldings deletes r's queues from the retry and DLQ shards.
func (cl *cleaner) forgetHoldings(r *run) {
	t := cl.table
	purgesSkips := t.retention.hasExpiredSkips(r)
	q := wire.HoldingsRequest{Execution: r.id, Purge: r.purging || purgesSkips, Forget: true, Expires: time.Unix(0, t.Clock.Wall).Add(requestValidity)}
	sparesDeadLetters := r.sparesDeadLetters()
	if q.Purge && !sparesDeadLetters {
		q.Run = r.Started
	}
	state, isDeleted := r.State, false
	t.checks.query(r, func(ctx context.Context) {
		delayed, dead, err := t.Services.holdings(ctx, q, sparesDeadLetters)
		isDeleted = err == nil && len(delayed.Routes)+len(dead.Routes) == 0
	}, func() {
		if !isDeleted || r.State != state { // a cancellation since the request must still purge the dead letters
			t.checks.later(r, hintInterval)
			return
		}
		if purgesSkips {
			t.retention.clearSkips(r, t.Clock.Now)
			r.SkippedUsage = wire.Usage{}
		}
		r.Elsewhere = false
		t.put(r)
	})
}

// OnEmptied handles wire.VerbEmptied. Skipped dead letters stay for their execution's retention, so their queue may still need to
// be deleted from the DLQ shard.
func (t *Table) OnEmptied(queueName string) {
	id := scope.ExecutionOf(queueName)
	if r := t.lookup(id); id != "" && (r.State == "" || r.Summary != nil) {
		t.activate(r).hasLeftovers = true
	}
	t.Touch(queueName)
}

// forgetLeftovers deletes r's empty queues from the retry and DLQ shards.
func (cl *cleaner) forgetLeftovers(r *run) {
	t := cl.table
	q := wire.HoldingsRequest{Execution: r.id, Forget: true, Expires: time.Unix(0, t.Clock.Wall).Add(requestValidity)}
	var err error
	t.checks.query(r, func(ctx context.Context) { _, _, err = t.Services.holdings(ctx, q, false) }, func() {
		r.hasLeftovers = err != nil || r.isDue // another hint may have arrived
		t.checks.later(r, hintInterval)
	})
}

// forgetOptions deletes the options of queues from the registry, and then from the shard.
func (cl *cleaner) forgetOptions(r *run, queues []*queue.Queue) {
	t := cl.table
	newest := slices.MaxFunc(queues, func(a, b *queue.Queue) int { return a.OwnOptions().UpdatedAt.Compare(b.OwnOptions().UpdatedAt) })
	request := wire.ForgetOptionsRequest{Execution: r.id, Before: newest.OwnOptions().UpdatedAt.Add(time.Nanosecond)}
	var err error
	t.checks.query(r, func(ctx context.Context) { _, err = mesh.Call(ctx, t.Services.Conn, wire.OpForgetOptions, request) }, func() {
		for _, q := range queues {
			if err == nil && !q.HasOwnConsumer() && q.OwnOptions().UpdatedAt.Before(request.Before) {
				t.Queues.ClearOptions(q)
			}
		}
		t.checks.later(r, hintInterval)
	})
}

// forget deletes r's summary, which frees its id.
func (cl *cleaner) forget(r *run) {
	t := cl.table
	t.Ledger.DeleteRecords(r.id, retainedRecords...)
	t.byApplication.remove(r)
	r.ExecutionRecord, r.purging, r.reserved = wire.ExecutionRecord{}, false, nil
	r.isDrained, r.isLocal, r.archived = false, false, nil
	t.put(r)
}
