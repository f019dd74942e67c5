package schedules

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// exceedsSkew reports whether t is further in the future than the clocks of two registries may differ.
func exceedsSkew(t, now time.Time) bool { return t.Sub(now) > clientwire.MaxClockSkew }

// followClock adapts the record to steps of the mesh time. After a step back, the schedule continues with the ticks of
// the last lookBack. When the time reaches the old cursor again, the ticks up to it count as finished, so neither the
// last tick nor a catch-up is repeated. The next claim stores the changes.
func (r *record) followClock(now time.Time, lookBack time.Duration) {
	if !r.RewoundFrom.IsZero() && !now.Before(r.RewoundFrom) {
		if r.Cursor.Before(r.RewoundFrom) {
			r.Cursor = r.RewoundFrom
		}
		r.RewoundFrom = time.Time{}
	}
	if exceedsSkew(r.Cursor, now) {
		r.RewoundFrom, r.Cursor = r.Cursor, now.Add(-lookBack)
	}
	if exceedsSkew(r.NotBefore, now.Add(maxBackoff)) {
		r.NotBefore = time.Time{}
	}
}
