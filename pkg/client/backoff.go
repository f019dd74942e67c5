package client

import (
	"context"
	"math/rand/v2"
	"time"
)

// backOff sleeps for delay or until ctx is done. It returns the next delay, which is twice as long
// but at most limit.
func backOff(ctx context.Context, delay, limit time.Duration) time.Duration {
	waitFor(ctx, nil, delay)
	return min(2*delay, limit)
}

// withJitter returns a random delay from d/2 to d, so that workers that failed together do not retry together.
func withJitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2) //nolint:gosec // jitter needs no cryptographic randomness
}
