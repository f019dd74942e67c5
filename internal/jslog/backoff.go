package jslog

import "time"

// Backoff is an exponential delay from 20 ms to 1 s.
type Backoff struct{ last time.Duration }

const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second
)

// Next returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	b.last = min(max(2*b.last, minBackoff), maxBackoff)
	return b.last
}
