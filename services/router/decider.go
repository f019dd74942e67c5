package router

import (
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	maxDecideBatch    = 1024 // deliveries per request
	maxDecideRequests = 4    // concurrent requests
	decideTimeout     = time.Second
	minDecideBackoff  = 50 * time.Millisecond // before a failed request is retried
	maxDecideBackoff  = 2 * time.Second

	// maxDeciding is the number of a queue's failed deliveries awaiting a decision at which the
	// queue stops dispatching. The limit is lower while the retry service is unavailable, because
	// these deliveries stay in memory.
	maxDeciding                 = 16384
	maxDecidingWhileUnavailable = 1024
)

// supportedActions lists the retry actions that this router can apply.
var supportedActions = []protocol.RetryAction{
	protocol.ActionSettle, protocol.ActionRetryAt, protocol.ActionHold,
	protocol.ActionDeadLetter, protocol.ActionReturn,
}

// decider requests retry decisions for a shard's failed deliveries from the retry service, in
// batches. While that service is unavailable, the deliveries wait here and do not count against
// their queue's concurrency.
type decider struct {
	queued        []*delivery
	requests      []decideBatch
	lastRequestID uint64
	retryAt       int64 // no request is sent before this time
	backoff       time.Duration
}

// decideBatch is an outstanding request to the retry service. Identical items get identical
// decisions, so each is sent only once. Deliveries that fail together are often identical.
type decideBatch struct {
	id         uint64
	deliveries []*delivery
	itemIndex  []int // for each delivery, the index of its item in the request
	itemCount  int   // number of distinct items
	deadline   int64 // a later reply is ignored
}

// requestAction queues an unacknowledged delivery for a decision by the retry service.
func (sh *shard) requestAction(d *delivery, outcome protocol.Outcome, text string) {
	d.stage, d.outcome, d.errorText, d.endedAt = stageDeciding, outcome, text, sh.wall
	d.endSpan(outcome, text)
	if d.consumer != nil {
		d.duration = sh.now - d.started
	}
	d.queue.deciding++
	sh.unrecorded.Add(1)
	sh.decider.queued = append(sh.decider.queued, d)
}

// tick retries timed-out requests and sends the queued deliveries. It waits until the workers are
// loaded, because their subscriptions define the retry policies.
func (v *decider) tick(sh *shard) {
	for i := range slices.Backward(v.requests) {
		if sh.now >= v.requests[i].deadline {
			v.retryBatch(sh, i, "request timed out")
		}
	}
	if sh.now < v.retryAt || !sh.env.workers.Loaded() || !sh.env.handoverTargets.Known() {
		return
	}
	for len(v.queued) > 0 && len(v.requests) < v.requestLimit() {
		v.sendBatch(sh)
	}
}

// requestLimit returns the maximum number of concurrent requests. It is 1 after a failure.
func (v *decider) requestLimit() int {
	if v.backoff > 0 {
		return 1
	}
	return maxDecideRequests
}

// queueLimit returns how many failed deliveries of one queue may await a decision.
func (v *decider) queueLimit() int {
	if v.backoff > 0 {
		return maxDecidingWhileUnavailable
	}
	return maxDeciding
}

// deliveries returns all deliveries that await a decision.
func (v *decider) deliveries() []*delivery {
	all := slices.Clone(v.queued)
	for _, q := range v.requests {
		all = append(all, q.deliveries...)
	}
	return all
}

func (v *decider) sendBatch(sh *shard) {
	n := min(len(v.queued), maxDecideBatch)
	v.lastRequestID++
	q := decideBatch{id: v.lastRequestID, deliveries: slices.Clone(v.queued[:n]), deadline: sh.now + int64(decideTimeout)}
	v.queued = slices.Delete(v.queued, 0, n)
	request := q.buildRequest()
	v.requests = append(v.requests, q)
	if err := sh.env.sendRequest(protocol.SubjectDecide, sh.replySubject(replyKindActions, q.id), request); err != nil {
		v.retryBatch(sh, len(v.requests)-1, err.Error())
	}
}

// nextDeadline returns when tick must run next.
func (v *decider) nextDeadline(sh *shard) int64 {
	next := sh.now + int64(idleInterval)
	if len(v.queued) > 0 && len(v.requests) < v.requestLimit() {
		next = max(v.retryAt, sh.now+int64(minDecideBackoff))
	}
	for _, q := range v.requests {
		next = min(next, q.deadline)
	}
	return next
}

func (q *decideBatch) buildRequest() protocol.DecideRequest {
	r := protocol.DecideRequest{Actions: supportedActions}
	indexes := make(map[protocol.DecideItem]int)
	q.itemIndex = make([]int, len(q.deliveries))
	for i, d := range q.deliveries {
		item := d.decideItem()
		n, seen := indexes[item]
		if !seen {
			n = len(r.Items)
			indexes[item] = n
			r.Items = append(r.Items, item)
		}
		q.itemIndex[i] = n
	}
	q.itemCount = len(r.Items)
	return r
}

// decideItem describes the delivery for the retry service.
func (d *delivery) decideItem() protocol.DecideItem {
	p := d.policy().adjustedForBroker(d.queue)
	return protocol.DecideItem{
		Outcome: d.outcome, At: d.endedAt, Attempt: d.entry.Attempt,
		WorkerLost: d.entry.WorkerLost, Incomplete: d.entry.Incomplete,
		MaxRetries: p.maxRetries, BackoffMs: p.backoffMs, BackoffType: p.BackoffType,
		FIFO: d.queue.groups != nil, RetryAfterMs: d.retryAfterMs,
	}
}

func (d *delivery) policy() policy {
	if d.consumer != nil {
		return d.consumer.policy()
	}
	return *d.queue.policy
}

// retryBatch queues the deliveries of the failed request i again and increases the backoff.
func (v *decider) retryBatch(sh *shard, i int, reason string) {
	if v.backoff == 0 {
		sh.env.log.Warn("retry service unavailable; holding failed deliveries", "shard", sh.handle.name, "error", reason)
	}
	v.backoff = min(max(2*v.backoff, minDecideBackoff), maxDecideBackoff)
	v.retryAt = sh.now + int64(v.backoff)
	v.queued = append(v.requests[i].deliveries, v.queued...)
	v.requests = slices.Delete(v.requests, i, i+1)
}

// handleReply applies the retry service's decisions. It ignores the reply to a request that has
// timed out.
func (v *decider) handleReply(sh *shard, requestID uint64, m *nats.Msg) {
	i := slices.IndexFunc(v.requests, func(q decideBatch) bool { return q.id == requestID })
	if i < 0 {
		return
	}
	q := v.requests[i]
	decisions, err := parseDecisions(m, q.itemCount)
	if err != nil {
		v.retryBatch(sh, i, err.Error())
		return
	}
	for k, d := range q.deliveries {
		sh.applyDecision(d, decisions[q.itemIndex[k]])
	}
	v.requests = slices.Delete(v.requests, i, i+1)
	v.retryAt, v.backoff = 0, 0
}

func parseDecisions(m *nats.Msg, want int) ([]protocol.Decision, error) {
	if m.Header.Get(protocol.HeaderStatus) != "" {
		return nil, errors.New("no responders")
	}
	var reply protocol.DecideReply
	if err := json.Unmarshal(m.Data, &reply); err == nil && len(reply.Items) == want {
		return reply.Items, nil
	}
	if e := protocol.ParseErrorBody(m.Data); e != nil {
		return nil, e
	}
	return nil, errors.New("invalid reply: want one decision per item")
}

// applyDecision stages the retry service's decision for a delivery.
func (sh *shard) applyDecision(d *delivery, v protocol.Decision) {
	e, q, outcome := d.entry, d.queue, d.outcome
	q.deciding--
	if sh.tombstones.IsPurged(q.name) {
		sh.freeDelivery(e)
		sh.discard(e)
		sh.countOutcome(e, outcome)
		return
	}
	d.stage = stageRecording
	meta := sh.storeOf(e).Meta(e)
	meta.Attempt, meta.WorkerLost, meta.Incomplete, meta.Due = v.Attempt, v.WorkerLost, v.Incomplete, v.Due
	d.linkSpan(&meta)
	meta.AddEvent(d.historyEvent(v))
	if q.groups != nil && v.Action == protocol.ActionRetryAt {
		v.Action = protocol.ActionHold // a FIFO retry must keep its position, even if the retry service ignores ordering
	}
	v.Action = sh.supportedAction(e, v.Action)
	var done bool
	switch v.Action {
	case protocol.ActionSettle:
		sh.freeDelivery(e)
		sh.settle(e, q, ledger.Discarded)
		done = true
	case protocol.ActionHold:
		d.recordFailure(&meta)
		done = sh.countIf(sh.storeOf(e).Return(e, meta), e, ledger.Retried)
	case protocol.ActionRetryAt:
		d.recordFailure(&meta)
		done = sh.countIf(sh.delayEntry(e, meta), e, ledger.Retried)
	case protocol.ActionDeadLetter:
		d.recordFailure(&meta)
		meta.Reason, meta.Due = v.Reason, 0
		done = sh.deadLetterWithPolicy(q, e, meta)
	default: // requeue; also used for unknown actions
		done = sh.storeOf(e).Return(e, meta)
	}
	if !done && isRemote(e) && sh.entryByKey(e.Key) == nil {
		sh.HandoverAborted(e) // the broker has requeued the message and will redeliver it
		sh.freeDelivery(e)
		q.markFinished(e)
		return
	}
	if !done {
		sh.entryLogger(e).Error("failed to record retry action", "action", v.Action)
		sh.count(q, ledger.Lost)
		sh.freeDelivery(e)
		return
	}
	sh.countOutcome(e, outcome)
	sh.markDispatchable(q)
}

// supportedAction downgrades an action to one that e's broker supports. Without retries a message
// is dead-lettered, and without a DLQ it is settled.
func (sh *shard) supportedAction(e *broker.Entry, v protocol.RetryAction) protocol.RetryAction {
	r := sh.remoteForEntry(e)
	if r == nil {
		return v
	}
	if !r.caps.Retries && (v == protocol.ActionRetryAt || v == protocol.ActionHold) {
		v = protocol.ActionDeadLetter
	}
	if !r.caps.DeadLetters && v == protocol.ActionDeadLetter {
		v = protocol.ActionSettle
	}
	return v
}

// deadLetterWithPolicy dead-letters e. In a FIFO queue it first stages the block or diversion that
// the queue's policy requires.
func (sh *shard) deadLetterWithPolicy(q *queue, e *broker.Entry, meta broker.Meta) bool {
	if q.groups == nil {
		return sh.deadLetter(e, meta)
	}
	switch q.policy.onDeadLetter {
	case protocol.DeadLetterBlock:
		sh.blocks.add(sh, q, e)
	case protocol.DeadLetterDivert:
		return sh.divert(q, e, meta)
	case protocol.DeadLetterContinue, "":
	}
	return sh.deadLetter(e, meta)
}

// deadLetter moves e to its broker's DLQ, or to the mesh's if the broker cannot store the copy. It
// returns false if e is no longer held or the DLQ shards are unknown.
func (sh *shard) deadLetter(e *broker.Entry, meta broker.Meta) bool {
	if meta.Reason != protocol.ReasonDiverted { // deadLetterSuccessors records its own event
		meta.AddEvent(message.Event{Kind: message.EventDeadLettered, At: sh.wall, Generation: e.Generation, Attempt: e.Attempt, Reason: meta.Reason})
	}
	return sh.countIf(sh.storeOf(e).DeadLetter(e, meta) || sh.transferToLedger(sh.remoteForEntry(e), e, meta), e, ledger.DeadLettered)
}

// countIf increments c if staged is true, and returns staged.
func (sh *shard) countIf(staged bool, e *broker.Entry, c ledger.Counter) bool {
	if staged {
		sh.countWith(e, c)
	}
	return staged
}

// countOutcome counts an unacknowledged delivery and its outcome.
func (sh *shard) countOutcome(e *broker.Entry, outcome protocol.Outcome) {
	sh.countWith(e, ledger.Delivered)
	switch outcome {
	case protocol.Failed, protocol.Timeout:
		sh.countWith(e, ledger.Failed)
	case protocol.Rejected:
		sh.countWith(e, ledger.Rejected)
	case protocol.WorkerLost:
		sh.countWith(e, ledger.WorkerLost)
	default:
		sh.countWith(e, ledger.Incomplete)
	}
}

// historyEvent returns the history event for the delivery.
func (d *delivery) historyEvent(v protocol.Decision) message.Event {
	e := message.Event{
		Kind: message.EventAttempt, At: d.endedAt, Generation: d.entry.Generation, Attempt: d.entry.Attempt,
		Outcome: d.outcome, Duration: d.duration, Error: d.errorText, Due: v.Due,
	}
	if d.consumer != nil {
		e.Worker, e.WorkerID, e.Subscription = d.consumer.worker.Name, d.consumer.worker.ID, d.consumer.ID
	}
	if d.span != nil {
		e.Trace = []byte(tracing.Ref(d.span.SpanContext()))
	}
	return e
}

// recordFailure stores the time, error and subscription of the failed delivery in meta.
func (d *delivery) recordFailure(meta *message.Meta) {
	meta.LastFailure = d.endedAt
	if meta.FirstFailure == 0 {
		meta.FirstFailure = d.endedAt
	}
	meta.Error = d.errorText
	meta.Source = ""
	if d.consumer != nil {
		meta.Source = d.consumer.ID
	}
	if d.errorText == "" && d.outcome != protocol.Failed && d.outcome != protocol.Rejected {
		meta.Error = "the outcome was " + string(d.outcome)
	}
}
