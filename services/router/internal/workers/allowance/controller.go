// Package allowance sizes the prefetch allowance of a subscription: the number of deliveries that a router sends beyond
// its concurrency, so that handlers do not wait for the network. See docs/design/flow-control.md#prefetch.
//
// All points in time are clock.Clock values. No type is safe for concurrent use.
package allowance

import "time"

const (
	// Max is the largest allowance.
	Max = 1024
	// maxBytes is the size of the prefetched deliveries of one subscription, if its messages have equal sizes.
	maxBytes = 4 << 20

	// targetWait is the wait in the worker at which the allowance stops growing. Workers decline after 100 ms.
	targetWait = 20 * time.Millisecond
	// slowHandler is the mean handler duration above which there is no prefetch.
	slowHandler = 50 * time.Millisecond
	// lifetime is how long an unused allowance outlasts two deliveries, and how long a restriction lasts.
	lifetime = 100 * time.Millisecond
	// minRoundTrip is assumed for shorter round trips, because batches save CPU time even on loopback.
	minRoundTrip = 250 * time.Microsecond

	minSamples = 4  // before the first prefetch
	maxSamples = 64 // in the moving averages
)

// ForSize returns the largest allowance that a message of the given bytes may use.
func ForSize(bytes uint32) int { return int(maxBytes / max(bytes, maxBytes/Max)) }

// Sample holds the timings of a delivery whose handler has run. Waited and Ran come from the worker.
type Sample struct {
	Elapsed time.Duration // from the dispatch to the arrival of the outcome
	Waited  time.Duration // from the arrival at the worker to the start of the handler
	Ran     time.Duration // 0 if the worker has reported no timings
}

// controller adjusts an allowance with each sample, like a delay-based congestion control.
type controller struct {
	size      float64
	expiresAt int64
	peak      int // of the deliveries in flight

	samples        time.Duration // the divisor of the averages
	ran, roundTrip time.Duration // moving averages
	baseRoundTrip  time.Duration // the shortest since the allowance was last zero

	restriction     int
	restrictedUntil int64
}

// observe applies the sample of one of inFlight deliveries.
func (c *controller) observe(s Sample, inFlight, concurrency int, now int64) {
	if now >= c.expiresAt {
		*c = controller{restriction: c.restriction, restrictedUntil: c.restrictedUntil}
	}
	roundTrip := max(s.Elapsed-s.Waited-s.Ran, minRoundTrip)
	if c.size < 1 || roundTrip < c.baseRoundTrip {
		c.baseRoundTrip = roundTrip
	}
	c.samples = min(c.samples+1, maxSamples)
	c.ran += (min(s.Ran, 10*slowHandler) - c.ran) / c.samples
	c.roundTrip += (roundTrip - c.roundTrip) / c.samples
	c.peak = max(c.peak, inFlight)
	if inFlight >= concurrency {
		c.expiresAt = now + int64(lifetime+2*min(c.roundTrip+min(c.ran, slowHandler), time.Second))
	}
	// A wait in a socket buffer appears as a longer round trip. It weighs less, because a busy router causes it too.
	wait := max(s.Waited, (roundTrip-c.baseRoundTrip)/4)
	c.size = max(0, min(c.size+c.step(wait, s.Elapsed, concurrency), c.ceiling(concurrency, now)))
}

// step returns the change for one sample. By Little's law, the steps of one round trip add up to half of the change that
// would make deliveries wait for targetWait. They at most triple or halve the deliveries in flight.
func (c *controller) step(wait, elapsed time.Duration, concurrency int) float64 {
	step := float64(targetWait-wait) / float64(2*max(elapsed, minRoundTrip))
	if wait < targetWait/10 {
		step = max(step, 0.5) // a long round trip would otherwise take seconds to fill
	}
	if wait < 2*targetWait {
		step += 1 / (c.size + float64(concurrency)) // equalizes the routers and stages that share a worker
	}
	return min(max(step, -0.5), 2)
}

// ceiling returns the largest useful allowance: the deliveries that the handlers finish in a round trip and a margin.
func (c *controller) ceiling(concurrency int, now int64) float64 {
	if c.samples < minSamples || c.ran > min(slowHandler, 20*c.roundTrip) {
		return 0
	}
	limit := min(Max, 4*c.peak-concurrency)
	if now < c.restrictedUntil {
		limit = min(limit, c.restriction)
	}
	covered := c.roundTrip + min(4*c.roundTrip, targetWait)
	return min(float64(limit), float64(concurrency)*float64(covered)/float64(max(c.ran, 1)))
}
