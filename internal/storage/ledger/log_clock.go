package ledger

import (
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

// minClockStep is the smallest change of the mesh time that a logClock compensates.
const minClockStep = int64(time.Second)

// logClock provides the log time, which dates frames and expires deduplication keys. It must never decrease. If it
// stood still after the mesh time has gone back, no key would expire, so it keeps running ahead instead.
type logClock struct {
	last   int64     // the last log time, in Unix nanoseconds
	lead   int64     // nanoseconds by which the log time is ahead of the mesh time
	readAt time.Time // the local time of last; zero if last comes from a frame
}

// advance returns the log time for a result of time.Now.
func (c *logClock) advance(local time.Time) int64 {
	now := meshtime.At(local).UnixNano()
	expected := max(c.last, now+c.lead)
	if !c.readAt.IsZero() {
		expected = c.last + max(0, int64(local.Sub(c.readAt)))
	}
	if step := now + c.lead - expected; max(step, -step) > minClockStep {
		c.lead = max(0, expected-now)
	}
	c.last, c.readAt = max(c.last, now+c.lead), local
	return c.last
}

// observe continues from the time of a frame, unless the clock is already running.
func (c *logClock) observe(h *header) {
	if c.readAt.IsZero() {
		c.last, c.lead = h.time, h.lead
	}
}

// advanceTime moves the time of h, which is that of the previous frame, to the present.
func (h *header) advanceTime(local time.Time) {
	c := logClock{last: h.time, lead: h.lead}
	h.time = c.advance(local)
	h.lead = c.lead
}
