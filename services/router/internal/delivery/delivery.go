// Package delivery sends messages to workers and tracks each delivery until it has an outcome,
// across failovers.
package delivery

import (
	"cmp"
	"math/rand/v2"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/workers/allowance"
)

// Delivery is one attempt to have a worker handle a message, from dispatch until its result is
// committed. During that time it is attached to its entry (the shard's record of the message); see
// DeliveryOf.
type Delivery struct {
	Entry    *broker.Entry
	Queue    *queue.Queue
	Consumer *queue.Consumer // nil if the consumer is unknown
	Progress []byte          // the handler's latest report, a JSON value

	history []byte // see HistoryOf

	token     Token // zero without a consumer
	stage     Stage
	Started   int64
	startedAt int64  // Started in Unix nanoseconds
	timeout   int64  // nanoseconds, without the worker's TimeoutGrace
	held      bool   // the worker has sent protocol.SignalHold
	omittedAt int64  // when an in-flight report first omitted it, or 0
	frame     uint64 // number of the batch it was sent in; 0 if it was sent alone
	// graceUntil is the time of the latest revalidation plus the worker's TimeoutGrace, or 0.
	graceUntil int64
	deadlines  *deadlineList
	prev       *Delivery // links in deadlines
	next       *Delivery

	// The following fields are set when a delivery ends without an acknowledgement.
	Outcome      protocol.Outcome
	errorText    string
	endedAt      int64 // Unix nanoseconds
	duration     int64 // nanoseconds; after a failover, measured from the worker's report
	retryAfterMs int64 // minimum retry delay that the worker requested

	isPrefetched  bool // it has exceeded the concurrency of its consumer
	exceedsWorker bool // it has exceeded the concurrency of its worker
	requestsStart bool // see frame.Delivery.ReportStart
	hasStarted    bool // the worker has sent protocol.SignalStarted

	timings allowance.Sample
	sample  *allowance.Sample // adjusts the consumer's prefetch allowance when the delivery ends; may be nil

	isUnconfirmed   bool // it is overdue only because of the backstop; see Tracker.handleDeadline
	isPlaceholder   bool // see Tracker.addPlaceholder
	isRival         bool // the placeholder counts as in flight; see Auditor.trackRival
	isMeshRejection bool // the router has rejected it, not its handler
	isFinalRefusal  bool // see queue.RefusalFinal
	startsTrace     bool // see frame.Delivery.StartsTrace

	// span is nil if the message is not traced. It is unsampled if the attempt has left its publisher's trace for one
	// that the router does not record.
	span trace.Span
	// countedBy is nil unless it has counted the delivery as an attempt in countedTrace.
	countedBy    *Traces
	countedTrace trace.TraceID

	queueTime   *latency.Histogram // nil unless waited has yet to be recorded
	waited      time.Duration
	handlerTime *latency.Histogram // nil if the start is unknown, because a previous owner of the shard sent the delivery
	function    *latency.Route     // nil unless handlerTime is set and the message is a job
	traceparent string             // empty unless the message is sampled
}

// Stage is the progress of a delivery.
type Stage uint8

// The stages of a delivery.
const (
	stageRunning   Stage = iota
	stageOverdue         // timed out, but possibly still running; see Tracker.markOverdue
	stageDeciding        // ended; waiting for the retry service's decision
	stageRecording       // the decision is being committed
)

// DeliveryOf returns e's delivery and reports whether it has one.
func DeliveryOf(e *broker.Entry) (*Delivery, bool) { return queue.InFlightOf[*Delivery](e) }

// HandlerFinished reports whether e's delivery has failed and its retry action is not committed
// yet.
func HandlerFinished(e *broker.Entry) bool {
	d, ok := DeliveryOf(e)
	return ok && (d.stage == stageDeciding || d.stage == stageRecording)
}

// IsOverdue reports whether e's FIFO delivery has timed out while its handler may still be running.
func IsOverdue(e *broker.Entry) bool {
	d, ok := DeliveryOf(e)
	return ok && d.stage == stageOverdue
}

// IsRecording reports whether e's retry action is being committed.
func IsRecording(e *broker.Entry) bool {
	d, ok := DeliveryOf(e)
	return ok && d.stage == stageRecording
}

// IsReleasing reports whether e is in flight only because of Tracker.HoldUntilRecorded, and not because
// a worker has received it.
func IsReleasing(e *broker.Entry) bool {
	d, ok := DeliveryOf(e)
	return ok && d.stage == stageRecording && d.Outcome == ""
}

// IsHandedBack reports whether e is in flight only until a worker's refusal is stored, and will then wait for
// another worker.
func IsHandedBack(e *broker.Entry) bool {
	d, ok := DeliveryOf(e)
	return ok && d.Outcome == protocol.Incompatible && !d.isFinalRefusal
}

// DecideItem describes the delivery for the retry service. Each call draws a new jitter step.
func (d *Delivery) DecideItem() wire.DecideItem {
	p := d.policy().AdjustedForBroker(d.Queue)
	item := wire.DecideItem{
		Outcome: d.Outcome, At: d.endedAt, Attempt: d.Entry.Attempt,
		WorkerLost: uint32(d.Entry.Failures().WorkerLost), Incomplete: uint32(d.Entry.Failures().Incomplete),
		MaxRetries: p.AttemptLimit(d.Entry.Failures().FirstFailure, d.endedAt),
		BackoffMs:  p.BackoffMs, BackoffType: p.BackoffType, BackoffMaxMs: p.BackoffMaxMs,
		FIFO: d.Queue.IsFIFO(), RetryAfterMs: d.retryAfterMs, GraceOver: d.isFinalRefusal,
	}
	if p.BackoffJitter != "" && p.BackoffJitter != protocol.JitterNone {
		item.BackoffJitter, item.JitterStep = p.BackoffJitter, rand.N[uint8](wire.JitterSteps)
	}
	return item
}

func (d *Delivery) policy() queue.Policy {
	if d.Consumer != nil {
		return d.Consumer.Policy()
	}
	return d.Queue.UnknownConsumerPolicy()
}

// HistoryEvent returns the history event for the delivery.
func (d *Delivery) HistoryEvent(v wire.Decision) message.Event {
	e := message.Event{
		Kind: message.EventAttempt, At: d.endedAt, Generation: d.Entry.Generation, Attempt: d.Entry.Attempt,
		Outcome: d.Outcome, Duration: d.duration, Error: d.errorText, Due: v.Due,
	}
	if d.Consumer != nil {
		e.Worker, e.WorkerID, e.Subscription = d.Consumer.Worker.Name, d.Consumer.Worker.ID, d.Consumer.ID
	}
	if sc := d.SpanContext(); sc.IsValid() {
		e.Trace = []byte(tracing.Ref(sc))
	}
	return e
}

// RecordFailure stores the time, error and subscription of the failed, snoozed or refused delivery in meta.
func (d *Delivery) RecordFailure(meta *message.Meta) {
	meta.LastFailure = d.endedAt
	switch {
	case d.Outcome == protocol.Snoozed:
		meta.Snoozes++
	case d.Outcome == protocol.Incompatible && !d.isFinalRefusal:
		meta.Snoozes++
		meta.IncompatibleSince = d.endedAt
	case meta.FirstFailure == 0:
		meta.FirstFailure = d.endedAt
	}
	meta.Error = d.errorText
	meta.Source = ""
	if d.Consumer != nil {
		meta.Source = d.Consumer.ID
	}
	if d.errorText == "" && d.Outcome != protocol.Failed && d.Outcome != protocol.Rejected {
		meta.Error = "the outcome was " + string(d.Outcome)
	}
}

// observeDispatch measures the queue time of the delivery, whose message is m.
func (d *Delivery) observeDispatch(m *broker.Message) {
	route := d.Queue.Latencies(d.Entry)
	d.handlerTime, d.traceparent = &route.Handler, latency.Traceparent(m.Headers)
	d.queueTime, d.waited = &route.Queue, d.Queue.RecordDispatch(d.Entry, m)
}

// observeQueueTime records the queue time once. It is called when the delivery ends or has run for some seconds,
// because a declined delivery must not count.
func (d *Delivery) observeQueueTime(now *clock.Tick) {
	if d.queueTime != nil {
		d.queueTime.Observe(d.waited, now.Wall, d.traceparent)
		d.queueTime = nil
	}
}

// noTimings withdraws a prefetch allowance. It is never modified.
var noTimings allowance.Sample

// recordTimings stores the timings that the worker has reported with the outcome of d. They cannot exceed the time
// since the dispatch.
func (d *Delivery) recordTimings(result *deliveryResult, now int64) {
	if result.ran <= 0 {
		if result.outcome == protocol.Acknowledged || result.outcome == protocol.Declined {
			d.sample = &noTimings
		}
		return
	}
	w := d.Consumer.Worker
	if !w.ReportsStarts.Load() {
		w.ReportsStarts.Store(true)
	}
	if d.IsAdopted() {
		return
	}
	elapsed := max(time.Duration(now-d.Started), 1)
	ran := min(result.ran, elapsed)
	d.timings = allowance.Sample{Elapsed: elapsed, Waited: min(result.waited, elapsed-ran), Ran: ran}
	d.waited += d.timings.Waited
	// Only a frame carries the flags that prefetch needs, and only the worker can exclude the wait from the timeout.
	if d.frame != 0 && w.TimeoutGrace.Load() > 0 {
		d.sample = &d.timings
	}
}

// handlerDuration returns the duration that the worker has reported, or else the time since the dispatch.
func (d *Delivery) handlerDuration(now int64) time.Duration {
	return cmp.Or(d.timings.Ran, time.Duration(now-d.Started))
}

// observeOutcome records the handler time of a delivery that has ended.
func (d *Delivery) observeOutcome(now *clock.Tick) {
	if d.handlerTime != nil {
		d.handlerTime.Observe(d.handlerDuration(now.Now), now.Wall, d.traceparent)
	}
	if h := d.function.Outcome(cmp.Or(d.Outcome, protocol.Acknowledged)); h != nil {
		h.Observe(d.handlerDuration(now.Now), now.Wall, d.traceparent)
	}
}

// StartedAt returns when the shard sent or adopted the delivery, in Unix nanoseconds.
func (d *Delivery) StartedAt() int64 { return d.startedAt }

// IsAdopted reports whether a previous owner of the shard sent the delivery.
func (d *Delivery) IsAdopted() bool { return d.handlerTime == nil }

// IsPlaceholder reports whether d stands for a handler that is being stopped and whose outcome will have no effect.
func (d *Delivery) IsPlaceholder() bool { return d.isPlaceholder }

// unlink removes d from its deadline list.
func (d *Delivery) unlink() {
	list := d.deadlines
	if list == nil {
		return
	}
	if d.prev != nil {
		d.prev.next = d.next
	} else {
		list.first = d.next
	}
	if d.next != nil {
		d.next.prev = d.prev
	} else {
		list.last = d.prev
	}
	d.deadlines, d.prev, d.next = nil, nil, nil
	list.size--
}

// endSpan ends the delivery's span if it is still recording.
func (d *Delivery) endSpan(outcome protocol.Outcome, text string) {
	if d.span != nil && d.span.IsRecording() {
		tracing.EndDelivery(d.span, outcome, text)
	}
}

// dropSpan discards the span of a delivery that reached no worker. A span that is never ended is
// not exported, so it takes no room in its trace.
func (d *Delivery) dropSpan() {
	if d.countedBy != nil {
		d.countedBy.refund(d)
	}
	d.span, d.countedBy = nil, nil
}

// LinkSpan stores a reference to the delivery's span in meta, for later spans to link to.
func (d *Delivery) LinkSpan(meta *broker.Meta) {
	if d.span != nil {
		meta.Spans = tracing.Ref(d.span.SpanContext())
	}
}

// SpanContext returns the context of the delivery's span, which is invalid if there is no sampled one.
func (d *Delivery) SpanContext() trace.SpanContext {
	if d.span == nil || !d.span.SpanContext().IsSampled() {
		return trace.SpanContext{}
	}
	return d.span.SpanContext()
}

// BeginRecording records that the delivery's retry action is being committed.
func (d *Delivery) BeginRecording() { d.stage = stageRecording }

// Span outcomes for deliveries that end without a worker's reply.
const (
	outcomeMoved   = protocol.Outcome("moved")   // the shard's next owner receives the reply
	outcomeDropped = protocol.Outcome("dropped") // the execution was purged, or the broker has requeued the message
)

// deadlineList links the deliveries that have the same timeout in start order, so only the first
// one needs to be checked for expiry.
type deadlineList struct {
	timeout     int64
	first, last *Delivery
	size        int
}

// add appends d. Its timeout runs from d.Started.
func (list *deadlineList) add(d *Delivery) {
	d.deadlines, d.prev, d.next = list, list.last, nil
	if list.last != nil {
		list.last.next = d
	} else {
		list.first = d
	}
	list.last = d
	list.size++
}
