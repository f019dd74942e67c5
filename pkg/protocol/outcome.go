package protocol

// Outcome is the result of a delivery, sent in HeaderOutcome.
type Outcome string

// Outcomes that a worker sends.
const (
	Acknowledged Outcome = "acknowledged" // the message was handled
	Failed       Outcome = "failed"       // retry after a delay, or dead-letter if no attempts remain
	Rejected     Outcome = "rejected"     // the message can never succeed; dead-letter it immediately
	Cancelled    Outcome = "cancelled"    // requeue without consuming an attempt, as on shutdown
	Snoozed      Outcome = "snoozed"      // deliver again after HeaderRetryAfter, without consuming an attempt
	Revoked      Outcome = "revoked"      // the worker found the delivery no longer assigned to it; the message is unaffected
	Declined     Outcome = "declined"     // the handler was not started; requeue as if the message had not been delivered
	Timeout      Outcome = "timeout"      // the handler exceeded its timeout; a router can also determine this
	Incompatible Outcome = "incompatible" // this worker cannot decode the message; try others without consuming an attempt
)

// Signals are sent like outcomes, but are not the worker's final reply to a delivery.
const (
	SignalHold    Outcome = "hold"    // keep the delivery's concurrency slot occupied after its outcome
	SignalReady   Outcome = "ready"   // free the slot that SignalHold has kept
	SignalOverdue Outcome = "overdue" // the handler has exceeded its timeout and may still be running
	SignalStarted Outcome = "started" // the handler starts now; sent only if the delivery requests it
)

// Requeues reports whether o returns the message to its queue immediately, without consuming an attempt.
func (o Outcome) Requeues() bool { return o == Cancelled || o == Declined }

// Non-final outcomes. Like unknown outcomes, they mark the delivery as incomplete, and the message
// is redelivered.
const (
	Pending   Outcome = "pending"
	Delivered Outcome = "delivered"
	Expired   Outcome = "expired"
)

// WorkerLost is the outcome that a router assigns to the deliveries of a lost worker. Workers do not send it.
const WorkerLost Outcome = "worker_lost"

// Reason is the cause of a dead letter.
type Reason string

// Dead-letter reasons.
const (
	ReasonFailed       Reason = "failed"        // all attempts failed
	ReasonTimeout      Reason = "timeout"       // the last attempt timed out
	ReasonRejected     Reason = "rejected"      // a handler rejected the message
	ReasonIncompatible Reason = "incompatible"  // no worker could decode the message within QueueOptions.IncompatibleGraceMs
	ReasonWorkerLost   Reason = "worker_lost"   // its worker was lost MaxRedeliveries times
	ReasonIncomplete   Reason = "incomplete"    // MaxRedeliveries deliveries ended without a final outcome
	ReasonDiverted     Reason = "diverted"      // an earlier message in its group was dead-lettered; see DeadLetterDivert
	ReasonKeyHeld      Reason = "key_held"      // another message took its unique key during its redrive
	ReasonBroker       Reason = "broker"        // the broker dead-lettered it under its own limit or policy
	ReasonListenerGone Reason = "listener_gone" // it was redriven to a non-durable topic subscriber that no longer exists
)
