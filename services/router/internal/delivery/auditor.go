package delivery

import (
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const (
	auditInterval     = 10 * time.Second // between reports on a delivery that a report has listed
	auditPollInterval = time.Second      // between searches for deliveries that need a report
	auditMargin       = 5 * time.Second  // a younger delivery may not have reached its worker yet
	// reconnectMargin replaces auditMargin for the deliveries that precede a reconnect. Most of them were
	// sent on the previous connection and can no longer arrive.
	reconnectMargin = 500 * time.Millisecond
	// recheckMargin is the time that a worker has to read the deliveries that arrived with a report request.
	recheckMargin = 100 * time.Millisecond
)

const (
	overduePollInterval = int64(wire.LoadInterval) // between requests to a worker
	// overdueReportMargin is the age at which a delivery has certainly reached its worker.
	overdueReportMargin = int64(wire.LoadInterval)
)

// Workers is the part of workers.Cache that this package uses.
type Workers interface {
	// Worker returns a registered worker, or nil.
	Worker(id string) *workers.Worker
}

// Auditor asks workers which deliveries they are running or have completed (an in-flight report)
// and applies the replies. This detects a delivery or outcome that was lost with a connection,
// without waiting for the delivery to time out.
type Auditor struct {
	ShardName string
	Clock     *clock.Tick
	Log       *slog.Logger
	Ledger    Ledger
	Stores    *stores.Set
	Queues    *queue.Table
	Consumers *queue.Consumers
	Tracker   *Tracker
	Outcomes  *Outcomes
	Inventory *Inventory
	Conn      shardenv.Conn
	Workers   Workers
	// Request asks a worker for its report without waiting for the reply. The reply must be passed
	// to Recovery.HandleReport with the given clock time.
	Request func(worker string, now int64, q clientwire.InFlightRequest) error

	nextAudit int64
	// audited holds, for each worker with an old delivery, when its latest report was requested.
	audited map[*workers.Worker]int64
	// reconnects holds the workers that have reconnected or omitted a delivery, and not sent a report since.
	reconnects map[*workers.Worker]reconnect
}

// reconnect holds when a reconnect became known, and when to request the next report.
type reconnect struct{ at, requestAt int64 }

// AuditAfterReconnect schedules a report from w, whose connection to this router was interrupted.
func (au *Auditor) AuditAfterReconnect(w *workers.Worker) {
	if au.Tracker.InFlightCount() > 0 {
		au.scheduleReport(w, reconnectMargin)
	}
}

func (au *Auditor) scheduleReport(w *workers.Worker, after time.Duration) {
	if au.reconnects == nil {
		au.reconnects = make(map[*workers.Worker]reconnect)
	}
	au.reconnects[w] = reconnect{at: au.Clock.Now, requestAt: au.Clock.Now + int64(after)}
}

// pollReconnected requests the reports that are due after a reconnect. After auditMargin,
// pollOldDeliveries takes over.
func (au *Auditor) pollReconnected() {
	for w, r := range au.reconnects {
		switch {
		case au.Clock.Now > r.at+int64(auditMargin):
			delete(au.reconnects, w)
		case au.Clock.Now >= r.requestAt:
			au.reconnects[w] = reconnect{at: r.at, requestAt: au.Clock.Now + int64(reconnectMargin)}
			au.requestReport(w)
		}
	}
}

// Tick requests the reports that are due.
func (au *Auditor) Tick() {
	au.pollOldDeliveries()
	au.pollOverdue()
	au.pollReconnected()
	for w := range au.Tracker.Strays.poll(au.Workers, au.Clock.Now) {
		au.requestReport(w)
	}
}

// pollOldDeliveries requests reports from the workers with long-running deliveries: when a delivery
// reaches the age auditMargin, and then every auditInterval. An unanswered request is repeated, because
// the worker may be moving to another NATS node. A delivery that its worker keeps revalidating needs no report.
func (au *Auditor) pollOldDeliveries() {
	if au.Clock.Now < au.nextAudit {
		return
	}
	au.nextAudit = au.Clock.Now + int64(auditPollInterval)
	newest := make(map[*workers.Worker]int64) // start of each worker's newest old delivery
	for _, list := range au.Tracker.deadlines {
		for d := list.first; d != nil && d.Started < au.Clock.Now-int64(auditMargin); d = d.next {
			d.observeQueueTime(au.Clock)
			if !d.wasRevalidatedAfter(au.Clock.Now - int64(auditInterval)) {
				newest[d.Consumer.Worker] = max(newest[d.Consumer.Worker], d.Started)
			}
		}
	}
	previous := au.audited
	au.audited = make(map[*workers.Worker]int64, len(newest))
	for w, started := range newest {
		last := previous[w]
		au.audited[w] = last
		if last <= started+int64(auditMargin) || last <= au.Clock.Now-int64(auditInterval) {
			au.requestReport(w)
		}
	}
}

func (d *Delivery) wasRevalidatedAfter(t int64) bool {
	return d.graceUntil != 0 && d.graceUntil-d.Consumer.Worker.TimeoutGrace.Load() > t
}

// pollOverdue requests in-flight reports from the workers with overdue deliveries: FIFO deliveries
// that have timed out but may still be running.
func (au *Auditor) pollOverdue() {
	if len(au.Tracker.overdue) == 0 || au.Clock.Now < au.Tracker.nextOverduePoll {
		return
	}
	au.Tracker.nextOverduePoll = au.Clock.Now + overduePollInterval
	requested := make(map[*workers.Worker]bool)
	for _, d := range au.Tracker.overdue {
		if w := d.Consumer.Worker; !requested[w] {
			requested[w] = true
			au.requestReport(w)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (au *Auditor) NextDeadline() int64 {
	next := au.Tracker.Strays.alarms.Next()
	if au.Tracker.InFlightCount() > 0 {
		next = min(next, au.nextAudit)
	}
	if len(au.Tracker.overdue) > 0 {
		next = min(next, au.Tracker.nextOverduePoll)
	}
	for _, r := range au.reconnects {
		next = min(next, r.requestAt)
	}
	return next
}

func (au *Auditor) requestReport(w *workers.Worker) {
	q := clientwire.InFlightRequest{Shard: au.ShardName, Epoch: au.Ledger.WorkerEpoch()}
	if err := au.Request(w.ID, au.Clock.Now, q); err != nil {
		au.Log.Debug("failed to request in-flight report", "worker", w.ID, "error", err)
	}
}

// applyReport applies a worker's in-flight report. It applies the outcomes of completed
// deliveries, tracks the running ones, and requeues deliveries that the worker never received. It
// returns the worker, or nil if the report is invalid or the worker is unknown.
func (au *Auditor) applyReport(id string, requested int64, m *nats.Msg) *workers.Worker {
	var inFlight clientwire.InFlightReport
	if m.Header.Get(protocol.HeaderStatus) != "" || admission.Unmarshal(m.Data, &inFlight) != nil {
		return nil
	}
	w := au.Workers.Worker(id)
	if w == nil {
		return nil
	}
	w.LastSeen.Store(au.Clock.Now)
	if last, ok := au.audited[w]; ok {
		au.audited[w] = max(last, requested)
	}
	reported := make(map[Token]bool, len(inFlight.Running)+len(inFlight.Completed))
	if missed := au.applyCompleted(w, inFlight.Completed, reported); len(missed) > 0 {
		// The next report repeats the request if it is lost.
		_ = shardenv.PublishJSON(au.Conn, clientwire.WorkerSubject(w.ID, clientwire.VerbResend), "", clientwire.ResendRequest{Shard: au.ShardName, Tokens: missed})
	}
	running := make(map[Token]bool, len(inFlight.Running))
	for _, text := range inFlight.Running {
		if t, ok := au.Tracker.signer.Verify(text); ok {
			reported[t], running[t] = true, true
			au.resumeDelivery(w, t)
			au.trackRival(w, t)
		}
	}
	au.Tracker.Strays.applyReport(w, running, requested, au.Clock.Now)
	au.Inventory.applyReport(w, running)
	au.requeueUnreported(w, requested, reported)
	return w
}

// applyCompleted applies the outcomes that the shard has missed, and adds their tokens to reported. It returns the
// tokens of the missed acknowledgments that have follow-ups, which a report does not contain.
func (au *Auditor) applyCompleted(w *workers.Worker, completed []clientwire.CompletedDelivery, reported map[Token]bool) (missed []string) {
	for _, f := range completed {
		t, ok := au.Tracker.signer.Verify(f.Token)
		// After a failover, w may receive the token of a requeued delivery again, so that counts only as an omission.
		if !ok || reported[t] || f.Outcome.Requeues() {
			continue
		}
		reported[t] = true
		au.Tracker.finishPlaceholder(t)
		au.Tracker.Strays.end(t)
		switch {
		case !au.awaitsOutcome(t):
		case f.FollowUps:
			missed = append(missed, f.Token)
			au.awaitResend(w, t)
		default:
			au.Outcomes.applyResult(t, deliveryResult{outcome: sanitizeOutcome(f.Outcome), errorText: truncateErrorText(f.Error), retryAfterMs: f.RetryAfterMs, worker: w})
		}
	}
	return missed
}

// awaitResend treats a delivery as running until w has sent its acknowledgment again.
func (au *Auditor) awaitResend(w *workers.Worker, t Token) {
	resume := func() { au.resumeDelivery(w, t) }
	if e := au.Stores.Entry(t.Key); au.Outcomes.mayBeContested(e) {
		au.Outcomes.claims.add(au.Queues.Of(e), claim{t, au.Clock.Now, resume})
		return
	}
	resume()
}

// awaitsOutcome reports whether the delivery that t identifies has no outcome yet. Workers report
// the same completed delivery repeatedly.
func (au *Auditor) awaitsOutcome(t Token) bool {
	e := au.Stores.Entry(t.Key)
	if e == nil || e.Decided || queue.StateOf(e) == queue.StateSettled || !isCurrent(t, e) || au.Outcomes.claims.contains(t) {
		return false
	}
	d, inFlight := DeliveryOf(e)
	return !inFlight || d.stage == stageRunning || d.stage == stageOverdue
}

// resumeDelivery records that w is running a delivery that the shard's previous owner sent. Its
// timeout restarts, because the original start time is unknown.
func (au *Auditor) resumeDelivery(w *workers.Worker, t Token) {
	e := au.Stores.Entry(t.Key)
	if e == nil || e.Decided || !isCurrent(t, e) {
		return
	}
	if queue.StateOf(e) != queue.StateRecovering {
		return // the entry is already in flight, or the report came late and it is deliverable again
	}
	q := au.Queues.Of(e)
	q.RemoveRecovering(e)
	au.Tracker.start(e, q, au.Consumers.ConsumerOf(w, q)).token = t
}

// trackRival records that w runs an attempt that another worker is running too; see claimTable. Revalidation stops w's
// handler. Until then, the handler occupies its FIFO group and counts toward the concurrency limits.
func (au *Auditor) trackRival(w *workers.Worker, t Token) {
	e := au.Stores.Entry(t.Key)
	if e == nil || !au.Outcomes.holdsBack(e) {
		return
	}
	d, inFlight := DeliveryOf(e)
	if !inFlight || d.Consumer == nil || d.Consumer.Worker == w || !isSameAttempt(t, e) || au.Tracker.findPlaceholder(t) != nil {
		return
	}
	rival := au.Tracker.addPlaceholder(e, au.Consumers.ConsumerOf(w, d.Queue), t, au.Clock.Now)
	rival.isRival = true
	d.Queue.BeginDelivery(rival.Entry)
}

// requeueUnreported requeues the deliveries to w that are missing from its report.
func (au *Auditor) requeueUnreported(w *workers.Worker, requested int64, reported map[Token]bool) {
	arrived := requested - int64(auditMargin) // an earlier delivery has reached w or never will
	if r, ok := au.reconnects[w]; ok && requested >= r.at+int64(reconnectMargin) {
		arrived = max(arrived, r.at)
		delete(au.reconnects, w)
	}
	for _, d := range au.Tracker.byWorker(w) {
		if (d.Started < arrived || d.omittedAt != 0) && !reported[d.token] && au.confirmOmission(d, requested) {
			au.Queues.EntryLogger(d.Entry).Warn("delivery did not reach the worker; redelivering", "worker", w.ID)
			d.dropSpan()
			au.Tracker.requeue(d)
		}
	}
	au.finishUnreported(w, requested, reported)
}

// confirmOmission records that a report omits d, and reports whether that is conclusive. One omission is not:
// after an outage, a buffered delivery and request arrive together, and the worker may read the request first.
func (au *Auditor) confirmOmission(d *Delivery, requested int64) bool {
	if d.omittedAt == 0 {
		d.omittedAt = au.Clock.Now
		au.scheduleReport(d.Consumer.Worker, recheckMargin)
	}
	return requested >= d.omittedAt+int64(recheckMargin)
}

// finishUnreported finishes w's overdue deliveries that are missing from its report.
func (au *Auditor) finishUnreported(w *workers.Worker, requested int64, reported map[Token]bool) {
	for _, d := range au.Tracker.overdueByWorker(w) {
		if d.Started < requested-overdueReportMargin && !reported[d.token] && au.confirmOmission(d, requested) {
			au.Tracker.finishOverdue(d)
		}
	}
}
