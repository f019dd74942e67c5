// Package policy decides whether a message is retried, requeued or dead-lettered after a delivery
// that was not acknowledged. It is the only code that computes attempt numbers, retry limits,
// backoff and the redelivery limit. Its functions are pure, so repeated requests give the same
// result.
package policy

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Decide returns the action for one delivery. A zero or negative MaxRetries or BackoffMs selects the default.
func Decide(item wire.DecideItem) wire.Decision {
	decision := wire.Decision{
		Action:     wire.ActionReturn,
		Attempt:    max(item.Attempt, 1),
		WorkerLost: item.WorkerLost,
		Incomplete: item.Incomplete,
	}
	switch item.Outcome {
	case protocol.Acknowledged:
		decision.Action = wire.ActionSettle
		return decision
	case protocol.Failed:
		return consumeAttempt(decision, item, protocol.ReasonFailed)
	case protocol.Timeout:
		return consumeAttempt(decision, item, protocol.ReasonTimeout)
	case protocol.Rejected:
		return deadLetter(decision, protocol.ReasonRejected)
	case protocol.Cancelled:
		return decision
	case protocol.Snoozed:
		return redeliverAfter(decision, item, max(minPause, milliseconds(min(max(item.RetryAfterMs, 0), protocol.MaxDurationMs))))
	case protocol.Incompatible:
		if item.GraceOver {
			return deadLetter(decision, protocol.ReasonIncompatible)
		}
		decision.Action, decision.Due = wire.ActionHold, item.At // another worker may receive it at once
		return decision
	case protocol.WorkerLost:
		return workerLost(decision)
	default:
		// Pending, delivered, expired and unknown outcomes all mean that the work did not finish.
		return incomplete(decision, item.At)
	}
}

// consumeAttempt counts a failed delivery against the retry limit. It schedules a retry, or
// dead-letters the message if no attempt is left. Only failures increment the attempt number, so it
// equals the number of failures.
func consumeAttempt(d wire.Decision, item wire.DecideItem, reason protocol.Reason) wire.Decision {
	budget := item.MaxRetries
	if budget < 1 {
		budget = protocol.DefaultMaxRetries
	}
	if int64(d.Attempt) >= int64(budget) || d.Attempt == math.MaxUint32 {
		return deadLetter(d, reason)
	}
	d = redeliverAfter(d, item, delayOf(d.Attempt, item))
	d.Attempt++
	return d
}

// redeliverAfter delays the message, in its position if its queue is FIFO.
func redeliverAfter(d wire.Decision, item wire.DecideItem, delay time.Duration) wire.Decision {
	d.Action, d.Due = wire.ActionRetryAt, addSaturating(item.At, delay)
	if item.FIFO {
		d.Action = wire.ActionHold
	}
	return d
}

func workerLost(d wire.Decision) wire.Decision {
	d.WorkerLost = increment(d.WorkerLost)
	if d.WorkerLost >= wire.MaxRedeliveries {
		return deadLetter(d, protocol.ReasonWorkerLost)
	}
	return d
}

func incomplete(d wire.Decision, at int64) wire.Decision {
	d.Incomplete = increment(d.Incomplete)
	if d.Incomplete >= wire.MaxRedeliveries {
		return deadLetter(d, protocol.ReasonIncomplete)
	}
	d.Due = addSaturating(at, Pause(d.Incomplete))
	return d
}

func deadLetter(d wire.Decision, reason protocol.Reason) wire.Decision {
	d.Action = wire.ActionDeadLetter
	d.Reason = reason
	return d
}

func increment(n uint32) uint32 {
	if n == math.MaxUint32 {
		return n
	}
	return n + 1
}

// addSaturating returns at, in Unix nanoseconds, plus d, capped at math.MaxInt64.
func addSaturating(at int64, d time.Duration) int64 {
	if at > math.MaxInt64-int64(d) {
		return math.MaxInt64
	}
	return at + int64(d)
}
