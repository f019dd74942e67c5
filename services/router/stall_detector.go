package router

import "time"

// stallDetector detects that the shard woke up much later than planned, because the process was
// suspended or starved. Timeouts are then postponed, so that outcomes buffered in the connection
// are read first.
type stallDetector struct {
	plannedWakeup int64 // latest planned time of the next tick; 0 before the first
	graceUntil    int64 // no delivery times out before this time
}

const (
	stallThreshold = int64(time.Second)     // lateness that counts as a stall
	stallGrace     = int64(2 * time.Second) // time to read the buffered outcomes
)

// observe checks for a stall. It is called on every tick.
func (s *stallDetector) observe(now int64) {
	if s.plannedWakeup > 0 && now-s.plannedWakeup >= stallThreshold {
		s.graceUntil = now + stallGrace
	}
}
