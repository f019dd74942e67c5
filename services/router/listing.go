package router

import (
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/limits"
	"github.com/waybill-mq/waybill/services/router/internal/report"
)

// listQueues describes the shard's queues that match r.
func (sh *shard) listQueues(r protocol.QueuesRequest) []protocol.QueueInfo {
	if r.Queue != "" {
		if at := sh.ledger.Queue(r.Queue); at != nil {
			return []protocol.QueueInfo{sh.describeQueue(at)}
		}
		if q := sh.queues[r.Queue]; q != nil && (q.isListed() || sh.isOnRemote(r.Queue)) {
			return []protocol.QueueInfo{q.info()}
		}
		return nil
	}
	var infos []protocol.QueueInfo
	for at := range sh.ledger.Queues() {
		if shardhost.MatchesRequest(at.Name, &r) {
			infos = append(infos, sh.describeQueue(at))
		}
	}
	for name, q := range sh.queues {
		if sh.ledger.Queue(name) == nil && (q.isListed() || sh.isOnRemote(name)) && shardhost.MatchesRequest(name, &r) {
			infos = append(infos, q.info())
		}
	}
	return infos
}

// isListed reports whether a queue without messages appears in listings. It does if it has a
// consumer, a topic binding or an explicit definition.
func (q *queue) isListed() bool {
	return len(q.consumers) > 0 || q.binding != nil || q.jobs != nil && q.jobs.definition != nil && q.jobs.name != protocol.DefaultQueue
}

// describeQueue describes a ledger queue, even if the shard has no state for it yet.
func (sh *shard) describeQueue(at *ledger.Queue) protocol.QueueInfo {
	if q := sh.queues[at.Name]; q != nil {
		q.ledger, at.OwnerState = at, q
		return q.info()
	}
	return (&queue{name: at.Name, ledger: at}).info()
}

// stalledFor returns how long the same entry has been at the head of the queue, measured from the
// first call that observed it.
func (q *queue) stalledFor(now int64) time.Duration {
	e := q.ready.peek()
	if e == nil {
		q.head = 0
		return 0
	}
	if e.Key != q.head {
		q.head, q.headSince = e.Key, now
	}
	return time.Duration(now - q.headSince)
}

func (sh *shard) sumTotals() report.Totals {
	t := report.Totals{InFlight: sh.inFlight.Load(), Counters: shardhost.LedgerCounts(sh.ledger), Remote: sh.sumRemoteTotals()}
	t.Stalled = t.Remote.Stalled
	for at := range sh.ledger.Queues() {
		if scope.IsDiagnostic(at.Name) {
			continue
		}
		t.MessagesRatio = max(t.MessagesRatio, limits.Ratio(at.Live, sh.env.limits.Limits.QueueMessages))
		t.BytesRatio = max(t.BytesRatio, limits.Ratio(at.Bytes, sh.env.limits.Limits.QueueBytes))
		t.AddBacklog(ledger.EstimateUsage(at.Live, at.Bytes).Add(sh.env.limits.Tracker.Reported(at.Name)))
		q, ok := at.OwnerState.(*queue)
		if !ok {
			q = sh.queues[at.Name]
		}
		sh.addQueueTotals(&t, q, at.Live)
	}
	for _, topic := range sh.topics {
		var held protocol.Usage
		for _, q := range topic.queues {
			held = held.Add(ledger.EstimateUsage(q.storedSize())).Add(sh.env.limits.Tracker.Reported(q.name))
		}
		t.AddBacklog(held)
	}
	for name := range t.Remote.Backlog {
		if sh.ledger.Queue(name) == nil {
			sh.addQueueTotals(&t, sh.queues[name], 0)
		}
	}
	return t
}

// addQueueTotals adds a queue with live messages in the ledger. q is nil if the shard has no state for
// the queue yet.
func (sh *shard) addQueueTotals(t *report.Totals, q *queue, live int64) {
	t.Queues++
	if q == nil {
		return
	}
	t.InHandover += q.inHandover
	if len(q.consumers) == 0 && live+t.Remote.Backlog[q.name] > q.inHandover {
		t.WithoutConsumers++
	}
	t.Stalled = max(t.Stalled, q.stalledFor(sh.now))
}
