package client

import (
	"context"
	"time"
)

// backOff sleeps for delay or until ctx is done. It returns the next delay, which is twice as long
// but at most limit.
func backOff(ctx context.Context, delay, limit time.Duration) time.Duration {
	waitFor(ctx, nil, delay)
	return min(2*delay, limit)
}
