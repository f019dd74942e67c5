package router

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// recovery prevents duplicate deliveries after a failover. Dispatches are not persisted, so a new
// owner does not know which messages are in flight. It requests an in-flight report from each
// worker and holds back the replayed entries until the reports arrive. Newly published messages are
// not held back. A handler that is running during a restart therefore runs only once.
type recovery struct {
	active   bool
	deadline int64 // when recovery stops waiting for workers
	queues   []*queue
	reported map[*workers.Worker]bool
	retryAt  map[*workers.Worker]int64 // when to repeat the request
}

const inFlightRetryInterval = 500 * time.Millisecond

func (rec *recovery) begin(sh *shard) {
	*rec = recovery{
		deadline: sh.now + int64(protocol.KeepaliveTimeout),
		reported: make(map[*workers.Worker]bool), retryAt: make(map[*workers.Worker]int64),
	}
	for _, q := range sh.queues {
		if q.recovering.get().size > 0 {
			rec.queues = append(rec.queues, q)
		}
	}
	rec.active = len(rec.queues) > 0
}

// tick requests the missing reports and releases each queue whose workers have all reported.
func (rec *recovery) tick(sh *shard) {
	if !sh.resumeDiversions() || !rec.active {
		return
	}
	expired := sh.now >= rec.deadline
	kept := rec.queues[:0]
	for _, q := range rec.queues {
		if expired || rec.pollWorkers(sh, q) {
			q.finishRecovery(sh)
			continue
		}
		kept = append(kept, q)
	}
	rec.queues = kept
	if len(kept) == 0 {
		*rec = recovery{}
	}
}

// pollWorkers reports whether every worker of q has sent its in-flight report, and requests the
// missing reports. It returns false for a queue without workers, because they may be about to
// reconnect.
func (rec *recovery) pollWorkers(sh *shard, q *queue) bool {
	if q.recovering.get().size == 0 {
		return true
	}
	polled := q.workers()
	all := len(polled) > 0 && sh.env.workers.Loaded()
	for _, w := range polled {
		if rec.reported[w] {
			continue
		}
		all = false
		if sh.now >= rec.retryAt[w] {
			rec.retryAt[w] = sh.now + int64(inFlightRetryInterval)
			sh.requestInFlightReport(w)
		}
	}
	return all
}

// workers returns the workers that may be running a message of q. For a named queue these are all
// job workers, because a job's function is unknown until its body is loaded.
func (q *queue) workers() []*workers.Worker {
	if q.jobs != nil {
		return slices.Collect(maps.Keys(q.shard.jobWorkers))
	}
	polled := make([]*workers.Worker, len(q.consumers))
	for i, c := range q.consumers {
		polled[i] = c.worker
	}
	return polled
}

func (rec *recovery) nextDeadline(sh *shard) int64 {
	if !rec.active {
		return sh.now + int64(idleInterval)
	}
	return min(rec.deadline, sh.now+int64(inFlightRetryInterval))
}

// finishRecovery makes the queue's remaining replayed entries deliverable.
func (q *queue) finishRecovery(sh *shard) {
	q.recovering.edit().scan(func(e *broker.Entry) bool {
		e.OwnerState = nil
		return true
	})
	q.releaseRecovering()
	q.recovering = lazy[readyList]{}
	sh.markDispatchable(q)
}

func (sh *shard) requestInFlightReport(w *workers.Worker) {
	q := protocol.InFlightRequest{Shard: sh.handle.name, Epoch: sh.ledger.Epoch(), Frames: true}
	if err := sh.env.sendRequest(protocol.WorkerSubject(w.ID, protocol.VerbInFlight), sh.inFlightReplySubject(w), q); err != nil {
		sh.env.log.Debug("failed to request in-flight report", "worker", w.ID, "error", err)
	}
}

// handleInFlightReport applies a worker's in-flight report. It applies the outcomes of completed
// deliveries, tracks the running ones, and requeues deliveries that the worker never received.
func (sh *shard) handleInFlightReport(id string, requested int64, m *nats.Msg) {
	var inFlight protocol.InFlightReport
	if m.Header.Get(protocol.HeaderStatus) != "" || json.Unmarshal(m.Data, &inFlight) != nil {
		return
	}
	w := sh.env.workers.Worker(id)
	if w == nil {
		return
	}
	w.LastSeen.Store(sh.now)
	reported := make(map[token.Token]bool, len(inFlight.Running)+len(inFlight.Completed))
	for _, f := range inFlight.Completed {
		if t, ok := sh.signer.Verify(f.Token); ok && !reported[t] {
			reported[t] = true
			if sh.awaitsOutcome(t) {
				sh.applyResult(t, deliveryResult{outcome: sanitizeOutcome(f.Outcome), errorText: truncateErrorText(f.Error), retryAfterMs: f.RetryAfterMs, worker: w})
			}
		}
	}
	for _, text := range inFlight.Running {
		if t, ok := sh.signer.Verify(text); ok {
			reported[t] = true
			sh.resumeDelivery(w, t)
		}
	}
	sh.auditor.requeueUnreported(sh, w, requested, reported)
	if sh.recovery.active {
		sh.recovery.reported[w] = true
	}
}

// awaitsOutcome reports whether the delivery that t identifies has no outcome yet. Workers report
// the same completed delivery repeatedly.
func (sh *shard) awaitsOutcome(t token.Token) bool {
	e := sh.entryByKey(t.Key)
	if e == nil || e.Decided || e.OwnerState == stateSettled || t != sh.tokenOf(e) {
		return false
	}
	d, inFlight := e.OwnerState.(*delivery)
	return !inFlight || d.stage == stageRunning || d.stage == stageOverdue
}

// resumeDelivery records that w is running a delivery from a previous owner. Its timeout restarts,
// because the original start time is unknown.
func (sh *shard) resumeDelivery(w *workers.Worker, t token.Token) {
	e := sh.entryByKey(t.Key)
	if e == nil || e.Decided || t != sh.tokenOf(e) {
		return
	}
	switch e.OwnerState.(type) {
	case *delivery:
		return
	case entryState:
		if e.OwnerState != stateRecovering {
			return
		}
	default:
		return // the report came late; the entry is already deliverable again
	}
	q := sh.queueOf(e)
	q.removeRecovering(e)
	sh.startDelivery(e, q, sh.consumerOf(w, q))
}

// consumerOf returns w's consumer of q. If w has unsubscribed, or q is a named queue and the job's
// function is unknown, it returns a placeholder that receives no further deliveries.
func (sh *shard) consumerOf(w *workers.Worker, q *queue) *consumer {
	sub := protocol.Subscription{Worker: w.ID, Queue: q.name, MaxRetries: q.policy.maxRetries, BackoffMs: q.policy.backoffMs}
	if q.jobs != nil {
		sub = q.jobs.subscription(w, "", "", nil)
	}
	for _, c := range q.consumers {
		if c.worker == w && q.jobs == nil {
			return c
		}
	}
	c := newConsumer(q, w, sub)
	c.removed = true
	return c
}

// inFlightAuditor periodically requests in-flight reports from workers. It detects a delivery or
// outcome that was lost with a connection before the delivery times out.
type inFlightAuditor struct{ nextAudit int64 }

const (
	auditInterval = 10 * time.Second
	auditMargin   = 5 * time.Second // a younger delivery may not have reached its worker yet
)

func (a *inFlightAuditor) tick(sh *shard) {
	if sh.now < a.nextAudit {
		return
	}
	a.nextAudit = sh.now + int64(auditInterval)
	requested := make(map[*workers.Worker]bool)
	for _, list := range sh.deadlines {
		for d := list.first; d != nil && d.started < sh.now-int64(auditInterval); d = d.next {
			if !requested[d.consumer.worker] {
				requested[d.consumer.worker] = true
				sh.requestInFlightReport(d.consumer.worker)
			}
		}
	}
}

func (a *inFlightAuditor) nextDeadline(sh *shard) int64 {
	if sh.inFlight.Load() == 0 {
		return sh.now + int64(idleInterval)
	}
	return a.nextAudit
}

// requeueUnreported requeues the deliveries to w that are missing from its report.
func (a *inFlightAuditor) requeueUnreported(sh *shard, w *workers.Worker, requested int64, reported map[token.Token]bool) {
	for _, d := range sh.inFlightOf(w) {
		if d.started < requested-int64(auditMargin) && !reported[sh.tokenOf(d.entry)] {
			sh.entryLogger(d.entry).Warn("delivery did not reach the worker; redelivering", "worker", w.ID)
			d.dropSpan()
			sh.requeue(d)
		}
	}
	sh.overdue.finishUnreported(sh, w, requested, reported)
}
