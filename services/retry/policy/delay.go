package policy

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The pause before a message is redelivered doubles from minPause to maxPause with each incomplete
// delivery, which is one that the worker ended with a non-final or unknown outcome.
const (
	minPause = 100 * time.Millisecond
	maxPause = 30 * time.Second
)

// Delay returns the backoff after a failed attempt. It starts at backoffMs, grows with each attempt
// according to kind, and is capped at one hour or backoffMs, whichever is larger. A backoffMs below
// 1 selects the default. Delay does not overflow for any input.
func Delay(attempt uint32, backoffMs int64, kind protocol.BackoffType) time.Duration {
	return cappedDelay(attempt, backoffMs, kind, maxDelay(backoffMs))
}

// cappedDelay is like Delay, with limit as the cap.
func cappedDelay(attempt uint32, backoffMs int64, kind protocol.BackoffType, limit time.Duration) time.Duration {
	switch base := baseDelay(backoffMs); kind {
	case protocol.BackoffFixed:
		return min(base, limit)
	case protocol.BackoffLinear:
		return multiply(base, attempt, limit)
	default:
		return double(base, attempt, limit)
	}
}

// baseDelay returns the delay before the second attempt.
func baseDelay(backoffMs int64) time.Duration {
	if backoffMs < 1 {
		backoffMs = protocol.DefaultBackoffMs
	}
	return milliseconds(backoffMs)
}

// maxDelay returns the default cap.
func maxDelay(backoffMs int64) time.Duration {
	return max(baseDelay(backoffMs), wire.MaxBackoffCap)
}

// delayOf returns the item's backoff, or the delay that its worker requested if that is longer.
// A BackoffMaxMs below the default cap limits only the backoff, because a requested delay is often a
// downstream service's rate limit.
func delayOf(attempt uint32, item wire.DecideItem) time.Duration {
	backoff, limit := Delay(attempt, item.BackoffMs, item.BackoffType), maxDelay(item.BackoffMs)
	if item.BackoffMaxMs > 0 {
		custom := milliseconds(item.BackoffMaxMs)
		backoff, limit = cappedDelay(attempt, item.BackoffMs, item.BackoffType, custom), max(limit, custom)
	}
	requested := min(milliseconds(max(item.RetryAfterMs, 0)), limit)
	return max(jitter(backoff, item.BackoffJitter, item.JitterStep), requested)
}

// jitter shortens d by the given number of steps. An unknown mode leaves d unchanged.
func jitter(d time.Duration, mode protocol.Jitter, step uint8) time.Duration {
	steps := int64(step % wire.JitterSteps)
	switch mode {
	case protocol.JitterFull:
		return d - time.Duration(int64(d)/wire.JitterSteps*steps)
	case protocol.JitterEqual:
		return d - time.Duration(int64(d)/(2*wire.JitterSteps)*steps)
	default:
		return d
	}
}

// Pause returns the delay before a message is redelivered after its nth incomplete delivery, which
// is one that the worker ended with a non-final or unknown outcome.
func Pause(n uint32) time.Duration { return double(minPause, n, maxPause) }

// double returns base doubled n-1 times, capped at limit.
func double(base time.Duration, n uint32, limit time.Duration) time.Duration {
	shift := max(n, 1) - 1
	if shift > 62 || base > limit>>shift {
		return limit
	}
	return base << shift
}

// multiply returns n times base, capped at limit.
func multiply(base time.Duration, n uint32, limit time.Duration) time.Duration {
	times := int64(max(n, 1))
	if int64(base) > int64(limit)/times {
		return limit
	}
	return time.Duration(int64(base) * times)
}

func milliseconds(ms int64) time.Duration {
	if ms > math.MaxInt64/int64(time.Millisecond) {
		return math.MaxInt64
	}
	return time.Duration(ms) * time.Millisecond
}
