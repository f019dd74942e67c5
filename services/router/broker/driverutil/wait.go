package driverutil

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v5"
)

// Sleep waits for d and reports whether it elapsed before ctx ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// RunWithContext runs f and returns when f returns or ctx ends. If ctx ends first, f keeps running.
func RunWithContext(ctx context.Context, f func()) error {
	done := make(chan struct{})
	go func() {
		f()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Signal sends a wakeup on a buffered channel, unless the channel is full. It does not block.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// NewBackoff returns a backoff without jitter that starts at first and doubles up to limit.
func NewBackoff(first, limit time.Duration) *backoff.ExponentialBackOff {
	return &backoff.ExponentialBackOff{InitialInterval: first, Multiplier: 2, MaxInterval: limit}
}

// NewReconnectBackoff returns the backoff between connection attempts. The delay doubles from 100 ms to 3 s, and
// jitter shortens it by up to half.
func NewReconnectBackoff() *backoff.ExponentialBackOff {
	b := NewBackoff(minBackoff*3/4, maxBackoff*3/4) // the library's jitter is symmetric around these values
	b.RandomizationFactor = 1.0 / 3
	return b
}
