package queue

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// OldestReady returns how long the oldest of the queue's entries that wait for delivery has been
// ready, or 0 if there is none. Every list of entries is in arrival order, so only its head is examined.
func (q *Queue) OldestReady() time.Duration {
	tb := q.table
	if tb == nil {
		return 0
	}
	oldest := tb.Clock.Wall
	visit := func(e *broker.Entry) {
		if e != nil {
			oldest = min(oldest, tb.Stores.ReadySince(e, tb.Stores.Of(e).Message(e)))
		}
	}
	q.ready.Heads(visit)
	for _, list := range q.filtering.Get().deferred {
		list.Heads(visit)
	}
	if q.Jobs != nil {
		for _, list := range q.Jobs.byFunction {
			list.Heads(visit)
		}
	}
	for _, g := range q.groups {
		visit(g.pending.Peek())
	}
	if q.IsRecovering() {
		visit(q.recovering.Edit().Peek())
	}
	for _, e := range slices.Concat(tb.suspects[q], q.fifo.Get().parked) {
		visit(e)
	}
	return time.Duration(tb.Clock.Wall - oldest)
}

// Dispatch describes the start of a delivery.
type Dispatch struct {
	At     int64 // a clock.Clock value
	waited time.Duration
}

// RecordDispatch records that e, whose message is m, is being delivered, and counts it toward the rate
// limits. It returns how long e has been ready.
func (q *Queue) RecordDispatch(e *broker.Entry, m *broker.Message) time.Duration {
	if q.Limiter != nil {
		q.Limiter.charge(e)
	}
	now := q.table.Clock
	q.LastDispatch = Dispatch{At: now.Now, waited: time.Duration(max(0, now.Wall-q.table.Stores.ReadySince(e, m)))}
	return q.LastDispatch.waited
}

// Latencies returns the histograms of the queue's route, which count toward the user of its first delivery e.
func (q *Queue) Latencies(e *broker.Entry) *latency.Route {
	t := q.telemetry.Edit()
	if t.latencies == nil {
		t.latencies = q.table.Latencies.Route(q.Name, e.Publisher())
	}
	return t.latencies
}

// EstimateRemoteAge estimates how long the first message on a remote broker has been ready, because
// brokers cannot report that without delivering it. backlogSince is the clock.Clock value since which
// every poll has found ready messages there. If the queue's last dispatch was during that period, the
// next message is assumed to be as old.
func (last Dispatch) EstimateRemoteAge(now, backlogSince int64) time.Duration {
	if last.At >= backlogSince {
		return last.waited + time.Duration(now-last.At)
	}
	return time.Duration(now - backlogSince)
}
