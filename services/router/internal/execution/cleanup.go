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

// deleteRemoteQueues deletes the queues of r, which accepts no more messages, from the remote brokers. A queue that must stay for
// its dead letters is consumed instead, if its other messages must be discarded.
func (t *Table) deleteRemoteQueues(r *run) {
	for _, name := range r.queues {
		switch {
		case !t.Stores.IsOnRemote(name):
		case t.keepsDeadLetters(r, name) && r.discardsMessages() && !r.isDrained:
			d := t.Queues.GetOrCreate(name).Demand()
			d.Window = queue.RemotePrefetch
			t.Stores.SetDemand(name, d)
		case t.keepsDeadLetters(r, name):
			t.Stores.SetDemand(name, broker.Demand{})
		case t.Queues.GetOrCreate(name).Staged() == 0: // an unconfirmed publish could declare the queue again
			t.Queues.Remote.DeleteQueue(name)
		}
	}
}

// keepsDeadLetters reports whether a queue of r must stay on its broker for its dead letters. Skipped ones stay for r's
// retention, and others until they are discarded.
func (t *Table) keepsDeadLetters(r *run, name string) bool {
	if r.purging {
		return r.sparesDeadLetters() && t.mayHaveDeadLetters(r, name) && t.Stores.IsOnRemote(name)
	}
	hasSkips := r.ItemCounts[scope.Template(name)][1] > 0 && t.retention.keepsSkips(r)
	return (hasSkips || r.KeepsDeadLetters) && t.Stores.IsOnRemote(name)
}

// deleteEmptied deletes the queues that r has kept for dead letters, if their brokers have none.
func (t *Table) deleteEmptied(r *run) {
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
	t.query(r, func(ctx context.Context) {
		err = shardenv.QueryEach(kept, func(k *keptQueue) (err error) {
			k.depth, err = k.AdjustedDepth(ctx)
			return err
		})
	}, func() {
		if err != nil {
			t.checkLater(r, hintInterval)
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
		t.checkLater(r, limit)
	})
}

// MayTrim reports whether only the shard writes to a queue's remote broker, and none of its messages must be discarded there.
// Other programs can write to an open execution that a publish has created.
func (t *Table) MayTrim(queueName string) bool {
	r := t.of(queueName)
	return r != nil && !r.HasForeign && (r.StartDigest != "" || r.isClosed()) && (r.isDrained || !r.discardsMessages())
}

// cleanUp deletes all state of r except its summary. The queue of a worker that is still subscribed stays in memory.
func (t *Table) cleanUp(r *run) {
	if r.purging && t.Shard.CancelAbsent(r.id) { // while the queues still have the option result_ttl_ms
		t.flush(r)
		return
	}
	var configured []*queue.Queue
	mustCommit := t.Ledger.DeleteRecords(r.id, workingRecords...)
	for _, name := range slices.Backward(slices.Clone(r.queues)) { // removing the last name moves no other
		q, at := t.Queues.Lookup(name), t.Ledger.Queue(name)
		switch {
		case t.held(name) > 0 || t.Stores.IsOnRemote(name):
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
	case t.hasHoldings(r):
		t.forgetHoldings(r)
	case len(configured) > 0:
		t.forgetOptions(r, configured)
	case slices.ContainsFunc(r.queues, func(name string) bool { return t.keepsDeadLetters(r, name) }):
		r.notify()
		t.deleteEmptied(r)
	case !t.isClean(r):
		t.checkLater(r, pollInterval)
	default:
		t.release(r)
	}
}

// release frees the memory of r, which is clean.
func (t *Table) release(r *run) {
	r.notify()
	for _, e := range t.Ledger.RecordsOf(r.id, ledger.RecordOutput) {
		t.Ledger.UncacheRecord(e)
	}
	switch {
	case len(r.queues) > 0 && r.archived != nil: // a worker is subscribed, and no event reports the end of the retention
		if _, isKept := t.History.Find("", r.id); isKept {
			t.checkLater(r, hintInterval)
		} else {
			t.forget(r)
		}
	case len(r.queues) > 0:
	case isDiagnostic(r.id): // its id is never reused
		t.forget(r)
	default:
		t.byApplication.remove(r)
		delete(t.active, r.id)
		t.retention.offer(r)
	}
}

// isClean reports whether cleanUp has nothing left to delete.
func (t *Table) isClean(r *run) bool {
	return !t.hasPendingDeletion(r) && !slices.ContainsFunc(r.queues, func(name string) bool { return t.keepsDeadLetters(r, name) })
}

// hasPendingDeletion is the opposite of isClean, but ignores the queues that stay for their dead letters.
func (t *Table) hasPendingDeletion(r *run) bool {
	return t.hasHoldings(r) || t.hasWorkingRecords(r) || slices.ContainsFunc(r.queues, func(name string) bool {
		q := t.Queues.Lookup(name)
		return (q == nil || !q.HasOwnConsumer() || t.Ledger.Queue(name) != nil || t.brokerOf(name) != "") && !t.keepsDeadLetters(r, name)
	})
}

// hasHoldings reports whether the retry or DLQ shard may have state of r that is due for deletion.
func (t *Table) hasHoldings(r *run) bool { return r.Elsewhere || t.retention.hasExpiredSkips(r) }

// forgetHoldings deletes r's queues from the retry and DLQ shards.
func (t *Table) forgetHoldings(r *run) {
	purgesSkips := t.retention.hasExpiredSkips(r)
	q := wire.HoldingsRequest{Execution: r.id, Purge: r.purging || purgesSkips, Forget: true, Expires: time.Unix(0, t.Clock.Wall).Add(requestValidity)}
	sparesDeadLetters := r.sparesDeadLetters()
	if q.Purge && !sparesDeadLetters {
		q.Run = r.Started
	}
	state, isDeleted := r.State, false
	t.query(r, func(ctx context.Context) {
		delayed, dead, err := t.Services.holdings(ctx, q, sparesDeadLetters)
		isDeleted = err == nil && len(delayed.Routes)+len(dead.Routes) == 0
	}, func() {
		if !isDeleted || r.State != state { // a cancellation since the request must still purge the dead letters
			t.checkLater(r, hintInterval)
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
func (t *Table) forgetLeftovers(r *run) {
	q := wire.HoldingsRequest{Execution: r.id, Forget: true, Expires: time.Unix(0, t.Clock.Wall).Add(requestValidity)}
	var err error
	t.query(r, func(ctx context.Context) { _, _, err = t.Services.holdings(ctx, q, false) }, func() {
		r.hasLeftovers = err != nil || r.isDue // another hint may have arrived
		t.checkLater(r, hintInterval)
	})
}

// forgetOptions deletes the options of queues from the registry, and then from the shard.
func (t *Table) forgetOptions(r *run, queues []*queue.Queue) {
	newest := slices.MaxFunc(queues, func(a, b *queue.Queue) int { return a.OwnOptions().UpdatedAt.Compare(b.OwnOptions().UpdatedAt) })
	request := wire.ForgetOptionsRequest{Execution: r.id, Before: newest.OwnOptions().UpdatedAt.Add(time.Nanosecond)}
	var err error
	t.query(r, func(ctx context.Context) { _, err = mesh.Call(ctx, t.Services.Conn, wire.OpForgetOptions, request) }, func() {
		for _, q := range queues {
			if err == nil && !q.HasOwnConsumer() && q.OwnOptions().UpdatedAt.Before(request.Before) {
				t.Queues.ClearOptions(q)
			}
		}
		t.checkLater(r, hintInterval)
	})
}

// forget deletes r's summary, which frees its id.
func (t *Table) forget(r *run) {
	t.Ledger.DeleteRecords(r.id, retainedRecords...)
	t.byApplication.remove(r)
	r.ExecutionRecord, r.purging, r.reserved = wire.ExecutionRecord{}, false, nil
	r.isDrained, r.isLocal, r.archived = false, false, nil
	t.put(r)
}
