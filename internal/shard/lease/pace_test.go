package lease

import (
	"testing"
	"time"
)

func TestPace_StretchesLeaseOnlyWhileWritesAreSlow(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	p, now := pace{base: DefaultTTL}, time.Unix(1, 0)
	for _, c := range []struct {
		name                 string
		renewal, write, want time.Duration
	}{
		{"healthy", 20 * ms, 5 * ms, DefaultTTL},
		{"after an election", 9 * s, 5 * ms, DefaultTTL},
		{"slow disks", 4 * s, 4 * s, 24 * s},
		{"slow disks and conflicts", 12 * s, 4 * s, 72 * s},
		{"limit", 60 * s, 8 * s, 90 * s},
		{"between bursts", 20 * ms, 5 * ms, 15 * s},
		{"recovered", burstMemory, 5 * ms, DefaultTTL},
	} {
		p.begin(now)
		now = now.Add(c.renewal)
		p.succeed(now, c.write)
		if got := p.lease(now); got != c.want {
			t.Errorf("%s: got a lease of %v, want %v", c.name, got, c.want)
		}
	}
}
