package router

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// outcomeEvent is a shard event that carries a worker's reply to a delivery.
type outcomeEvent nats.Msg

func (o *outcomeEvent) apply(sh *shard) {
	m := (*nats.Msg)(o)
	last := m.Subject[len(sh.outcomePrefix):]
	if last == protocol.OutcomeFrame {
		sh.applyOutcomeFrame(m.Data)
		return
	}
	t, ok := sh.signer.Verify(last)
	switch {
	case !ok:
		sh.env.log.Debug("ignored outcome with an invalid token", "shard", sh.handle.name)
	case len(m.Header[protocol.HeaderStatus]) > 0:
		sh.handleNoResponders(t)
	default:
		sh.applyResult(t, parseOutcome(m))
	}
}

// applyOutcomeFrame applies each outcome in a frame.
func (sh *shard) applyOutcomeFrame(b []byte) {
	for o, err := range frame.Outcomes(b) {
		if err != nil {
			sh.env.log.Warn("failed to decode outcome frame", "shard", sh.handle.name, "error", err)
			return
		}
		if t, ok := sh.signer.Verify(o.Token); ok {
			sh.applyResult(t, deliveryResult{outcome: sanitizeOutcome(o.Outcome), errorText: truncateErrorText(o.Text), retryAfterMs: o.RetryAfterMs})
		}
	}
}

// deliveryResult is a parsed outcome from a worker.
type deliveryResult struct {
	outcome      protocol.Outcome
	errorText    string          // set for a failure
	retryAfterMs int64           // minimum delay before a retry
	worker       *workers.Worker // the reporting worker; nil if unknown
}

// parseOutcome parses a worker's reply. A reply without an outcome or error header is an
// acknowledgement.
func parseOutcome(m *nats.Msg) deliveryResult {
	if len(m.Header) == 0 {
		return deliveryResult{outcome: protocol.Acknowledged}
	}
	outcome := sanitizeOutcome(protocol.Outcome(m.Header.Get(protocol.HeaderOutcome)))
	failure := cmp.Or(m.Header.Get(protocol.HeaderServiceError), m.Header.Get(protocol.HeaderServiceErrorCode))
	if outcome == "" {
		if failure == "" {
			return deliveryResult{outcome: protocol.Acknowledged}
		}
		outcome = protocol.Failed
	}
	if outcome == protocol.Acknowledged {
		return deliveryResult{outcome: outcome}
	}
	return deliveryResult{
		outcome: outcome, errorText: truncateErrorText(cmp.Or(string(m.Data), m.Header.Get(protocol.HeaderError), failure)),
		retryAfterMs: parseMilliseconds(m.Header.Get(protocol.HeaderRetryAfter)),
	}
}

// parseMilliseconds parses a header value. It returns 0 if the value is not an integer.
func parseMilliseconds(header string) int64 {
	ms, err := strconv.ParseInt(header, 10, 64)
	if err != nil {
		return 0
	}
	return ms
}

// maxOutcomeLength exceeds the length of any outcome name, including those of future versions.
const maxOutcomeLength = 64

// sanitizeOutcome replaces outcomes that a worker may not report with protocol.Pending. Only the
// router determines timeouts and lost workers, and the length limit keeps requests to the retry
// service small.
func sanitizeOutcome(outcome protocol.Outcome) protocol.Outcome {
	if outcome == protocol.Timeout || outcome == protocol.WorkerLost || len(outcome) > maxOutcomeLength {
		return protocol.Pending
	}
	return outcome
}

// truncateErrorText truncates s to protocol.MaxErrorText bytes at a character boundary and replaces
// invalid UTF-8.
func truncateErrorText(s string) string {
	if len(s) <= protocol.MaxErrorText {
		return strings.ToValidUTF8(s, "\uFFFD")
	}
	cut := protocol.MaxErrorText
	for cut > 0 && !utf8.RuneStart(s[cut]) {
		cut--
	}
	return strings.ToValidUTF8(s[:cut], "\uFFFD")
}

// applyResult applies a result to the delivery that t identifies. Only the first outcome of the
// current attempt has an effect. Later outcomes and those of earlier attempts are superseded.
func (sh *shard) applyResult(t token.Token, result deliveryResult) {
	e := sh.entryByKey(t.Key)
	if e == nil || e.Decided || e.Generation != t.Generation || e.Attempt != t.Attempt {
		sh.countSuperseded(e)
		return
	}
	d, inFlight := e.OwnerState.(*delivery)
	switch {
	case result.outcome == protocol.Revoked:
		sh.countSuperseded(e) // another worker may hold the same token
	case inFlight && d.stage == stageOverdue && t.Redelivery == sh.redeliveryOf(e):
		sh.countSuperseded(e)
		sh.overdue.finish(sh, d)
	case e.OwnerState == stateSettled, inFlight && d.stage != stageRunning:
		sh.countSuperseded(e)
	case result.outcome == protocol.Acknowledged:
		// An acknowledgement always counts, even from a worker that was declared lost.
		sh.settleAcknowledged(e, result.worker)
	case t.Redelivery != sh.redeliveryOf(e):
		sh.countSuperseded(e)
	case inFlight:
		sh.finishUnacknowledged(d, result)
	case result.outcome == protocol.Cancelled || e.OwnerState == stateUnreadable:
		// The entry is not in flight, so there is nothing to requeue.
	default:
		sh.unlinkEntry(e)
		sh.requestActionForResult(sh.newDelivery(e, sh.queueOf(e)), result)
	}
}

// countSuperseded counts an outcome that has no effect. e is nil if the message is no longer
// stored.
func (sh *shard) countSuperseded(e *broker.Entry) {
	if e == nil {
		sh.env.superseded.Add(1)
		return
	}
	sh.count(sh.queueOf(e), ledger.Superseded)
}

// settleAcknowledged settles e as acknowledged by w, which is nil if unknown.
func (sh *shard) settleAcknowledged(e *broker.Entry, w *workers.Worker) {
	q, duration := sh.queueOf(e), int64(0)
	if d, ok := e.OwnerState.(*delivery); ok {
		w, duration = d.consumer.worker, sh.now-d.started
		d.consumer.resetBackoff()
		d.consumer.worker.LastSeen.Store(sh.now)
		d.endSpan(protocol.Acknowledged, "")
		sh.releaseCapacity(d)
		sh.freeDelivery(e)
	} else {
		sh.unlinkEntry(e)
	}
	delete(sh.requeueCounts, e.Key)
	sh.settle(e, q, ledger.Acknowledged)
	if w != nil {
		sh.ledger.SetSettledBy(e, &w.LedgerRef, time.Duration(duration))
	}
	sh.countWith(e, ledger.Delivered)
}

// settle settles e and increments counter. In a FIFO queue the group waits for the commit, because
// a lost settlement would redeliver e after its successors.
func (sh *shard) settle(e *broker.Entry, q *queue, counter ledger.Counter) {
	e.OwnerState = stateSettled
	if q.groups == nil {
		sh.storeOf(e).Settle(e, counter)
		return
	}
	q.markOutstanding(e)
	sh.storeOf(e).SettleSync(e, counter)
}

// finishUnacknowledged requeues a canceled delivery and requests a retry action for any other
// result.
func (sh *shard) finishUnacknowledged(d *delivery, result deliveryResult) {
	d.consumer.worker.LastSeen.Store(sh.now)
	if result.outcome == protocol.Cancelled {
		// The worker is shutting down, so prefer other consumers.
		sh.backOffConsumer(d.consumer)
		sh.requeueCounts[d.entry.Key]++
		sh.count(d.queue, ledger.Delivered)
		d.endSpan(protocol.Cancelled, "")
		sh.count(d.queue, ledger.Requeued)
		q, deregistered := d.queue, d.consumer.removed
		sh.requeue(d)
		if deregistered && q.inFlight == 0 {
			// The deregistration overtook this outcome. Without consumers, remote messages return to their broker.
			q.updateDemand()
		}
		return
	}
	d.consumer.resetBackoff()
	sh.releaseCapacity(d)
	sh.requestActionForResult(d, result)
}

func (sh *shard) requestActionForResult(d *delivery, result deliveryResult) {
	d.retryAfterMs = result.retryAfterMs
	sh.requestAction(d, result.outcome, result.errorText)
}

// handleNoResponders requeues a delivery or frame that had no subscriber.
func (sh *shard) handleNoResponders(t token.Token) {
	if t.IsFrame() {
		sh.frames.handleNoResponders(sh, t)
		return
	}
	e := sh.entryByKey(t.Key)
	if e == nil {
		return
	}
	d, ok := e.OwnerState.(*delivery)
	if !ok || d.stage != stageRunning || t != sh.tokenOf(e) {
		return
	}
	sh.backOffConsumer(d.consumer)
	d.dropSpan()
	sh.requeue(d)
}

// expireDeliveries ends the deliveries that have timed out. It does nothing just after a process
// stall, when their outcomes may still be unread.
func (sh *shard) expireDeliveries() {
	if sh.now < sh.stallDetector.graceUntil {
		return
	}
	for _, list := range sh.deadlines {
		for d := list.first; d != nil && d.started+list.timeout <= sh.now; d = list.first {
			if d.queue.groups != nil {
				sh.overdue.add(sh, d)
				continue
			}
			sh.releaseCapacity(d)
			sh.requestAction(d, protocol.Timeout, timeoutErrorText(list.timeout))
		}
	}
}

func timeoutErrorText(limit int64) string {
	return fmt.Sprintf("TIMEOUT: no reply within %v", time.Duration(limit))
}

// handleWorkerLost ends the in-flight deliveries of a lost worker.
func (sh *shard) handleWorkerLost(w *workers.Worker) {
	for _, d := range sh.inFlightOf(w) {
		if !d.consumer.removed {
			sh.backOffConsumer(d.consumer)
		}
		sh.releaseCapacity(d)
		sh.requestAction(d, protocol.WorkerLost, fmt.Sprintf("worker %s (%s) was lost during the delivery", w.ID, w.Name))
	}
	for _, d := range sh.overdue.byWorker(w) {
		sh.overdue.finish(sh, d)
	}
}

// inFlightOf returns w's in-flight deliveries in key order.
func (sh *shard) inFlightOf(w *workers.Worker) []*delivery {
	if w.InFlight.Load() == 0 {
		return nil
	}
	var all []*delivery
	for _, list := range sh.deadlines {
		for d := list.first; d != nil; d = d.next {
			if d.consumer.worker == w {
				all = append(all, d)
			}
		}
	}
	slices.SortFunc(all, func(a, b *delivery) int { return cmp.Compare(a.entry.Key, b.entry.Key) })
	return all
}

// unlinkEntry removes an entry that is not in flight from the list that holds it.
func (sh *shard) unlinkEntry(e *broker.Entry) {
	q := sh.queueOf(e)
	switch s := e.OwnerState.(type) {
	case entryState:
		switch s {
		case stateRecovering:
			q.removeRecovering(e)
		case statePaused:
			sh.paused.remove(e)
		case stateLoading:
			sh.prefetchedBytes -= int(e.Size)
			q.remove(e)
		case stateUnreadable:
			q.remove(e)
		case stateSettled, stateOrphaned:
		}
	case *broker.Message:
		sh.releasePrefetched(q, e)
		q.remove(e)
	case nil:
		q.remove(e)
	}
	e.OwnerState = nil
}
