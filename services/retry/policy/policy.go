// Package policy decides whether a message is retried, requeued or dead-lettered after a delivery
// that was not acknowledged. It is the only code that computes attempt numbers, retry limits,
// backoff and the redelivery limit. Its functions are pure, so repeated requests give the same
// result.
package policy

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Decide returns the action for one delivery. If the caller does not support that action, Decide
// substitutes the closest supported one. A zero or negative MaxRetries or BackoffMs selects the
// default.
func Decide(item protocol.DecideItem, supported ActionSet) protocol.Decision {
	decision := decide(item)
	action := supported.closest(decision.Action)
	if action != decision.Action && decision.Action == protocol.ActionDeadLetter {
		// The caller cannot dead-letter the message. Redelivering it after a long pause neither
		// loses the message nor causes a busy loop.
		decision.Reason = ""
		decision.Due = addSaturating(item.At, maxPause)
	}
	decision.Action = action
	return decision
}

func decide(item protocol.DecideItem) protocol.Decision {
	decision := protocol.Decision{
		Action:     protocol.ActionReturn,
		Attempt:    max(item.Attempt, 1),
		WorkerLost: item.WorkerLost,
		Incomplete: item.Incomplete,
	}
	switch item.Outcome {
	case protocol.Acknowledged:
		decision.Action = protocol.ActionSettle
		return decision
	case protocol.Failed:
		return consumeAttempt(decision, item, protocol.ReasonFailed)
	case protocol.Timeout:
		return consumeAttempt(decision, item, protocol.ReasonTimeout)
	case protocol.Rejected:
		return deadLetter(decision, protocol.ReasonRejected)
	case protocol.Cancelled:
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
func consumeAttempt(d protocol.Decision, item protocol.DecideItem, reason protocol.Reason) protocol.Decision {
	budget := item.MaxRetries
	if budget < 1 {
		budget = protocol.DefaultMaxRetries
	}
	if int64(d.Attempt) >= int64(budget) || d.Attempt == math.MaxUint32 {
		return deadLetter(d, reason)
	}
	d.Action = protocol.ActionRetryAt
	if item.FIFO {
		d.Action = protocol.ActionHold
	}
	d.Due = addSaturating(item.At, delayOf(d.Attempt, item))
	d.Attempt++
	return d
}

func workerLost(d protocol.Decision) protocol.Decision {
	d.WorkerLost = increment(d.WorkerLost)
	if d.WorkerLost >= protocol.MaxRedeliveries {
		return deadLetter(d, protocol.ReasonWorkerLost)
	}
	return d
}

func incomplete(d protocol.Decision, at int64) protocol.Decision {
	d.Incomplete = increment(d.Incomplete)
	if d.Incomplete >= protocol.MaxRedeliveries {
		return deadLetter(d, protocol.ReasonIncomplete)
	}
	d.Due = addSaturating(at, Pause(d.Incomplete))
	return d
}

func deadLetter(d protocol.Decision, reason protocol.Reason) protocol.Decision {
	d.Action = protocol.ActionDeadLetter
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
