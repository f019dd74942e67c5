package backpressure

import "time"

const (
	// slowHandler is the duration from which a route may use all of its handlers, whatever its fan-out.
	slowHandler = time.Second
	// growthInterval is the time without an outcome after which a full window doubles. Opening it at once would turn
	// each pause of a fast worker into a flood.
	growthInterval = 100 * time.Millisecond
	// assumedFanOut is the output of an imaginary first attempt. The window thus opens gradually while the edges and the
	// fan-out are unknown.
	assumedFanOut = 256
	// maxAttempts is the number of attempts at which the sums are halved, so that recent ones weigh most.
	maxAttempts = 32
	// durationWeight is the inverse of the latest attempt's weight in the mean duration.
	durationWeight = 8
)

// window estimates the fan-out and the duration of a route's handler, in order to limit its deliveries in flight.
type window struct {
	attempts int64
	output   size          // of those attempts
	assumed  int64         // the remainder of assumedFanOut
	duration time.Duration // a moving average, or 0 if unknown
	endedAt  int64         // when the latest attempt ended
	grown    int64         // the deliveries that are permitted until the next attempt ends; see growthInterval
}

func newWindow() window { return window{attempts: 1, assumed: assumedFanOut} }

func (w *window) addOutput(messages, bytes int64) {
	w.output.messages += messages
	w.output.bytes += bytes
}

func (w *window) addAttempt(duration time.Duration, now int64) {
	w.endedAt, w.grown = now, 0
	if w.duration == 0 {
		w.duration = duration
	} else if duration > 0 {
		w.duration += (duration - w.duration) / durationWeight
	}
	w.attempts++
	if w.attempts == maxAttempts {
		w.attempts, w.assumed = w.attempts/2, w.assumed/2
		w.output = size{w.output.messages / 2, w.output.bytes / 2}
	}
}

// fits reports whether the expected output of n deliveries is within the budget, or within an allowance of messages.
func (w *window) fits(n int64, budget size, allowance int64) bool {
	messages, bytes := n*(w.output.messages+w.assumed)/w.attempts, n*w.output.bytes/w.attempts
	return messages <= budget.messages && bytes <= budget.bytes || allowance > 0 && messages <= allowance
}

// permitsHandlers reports whether n deliveries that do not fit may still be in flight, provided that none is prefetched.
func (w *window) permitsHandlers(n int64) bool {
	hasNoFanOut := w.attempts > 1 && w.output.messages <= w.attempts
	if hasNoFanOut || w.duration >= slowHandler || n <= w.grown {
		return true
	}
	intervals := int64(w.duration / growthInterval)
	return intervals > 0 && w.fits(n, size{intervals * maxBudgetMessages, intervals * maxBudgetBytes}, 0)
}
