package schedules

import (
	"sort"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // container images and Windows have no zone database

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

const (
	// catchUpWindow is how late a tick may be and still be published although a newer tick is due.
	catchUpWindow = 2 * time.Minute

	allHours = 1<<24 - 1
	day      = 24 * time.Hour
)

// calendar computes the ticks of a cron expression in a time zone.
type calendar struct {
	// wall knows no zone, because the library's own zone support would drop a tick in a skipped hour and
	// double one in a repeated hour.
	wall *expression
	zone *time.Location
	// end is the time after which there is no tick, or zero.
	end time.Time
	// earlier, if set, has the ticks up to its end instead of wall.
	earlier *calendar
	// pauses holds periods without ticks, oldest first.
	pauses []pauseSpan
}

// parseCalendar returns INVALID_ARGS if the expression or the IANA zone name is invalid.
func parseCalendar(text, zoneName string) (*calendar, error) {
	zone, err := typed.ParseZone(zoneName)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid time zone %.64q (--time-zone): %v", zoneName, err)
	}
	wall, err := parseExpression(text)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid cron expression %.100q: %v; use [SECOND] MINUTE HOUR DAY MONTH WEEKDAY, such as \"30 2 * * mon-fri\", "+
			"or @hourly, @daily, @weekly, @monthly or @yearly", text, err)
	}
	return &calendar{wall: wall, zone: zone}, nil
}

// cronFields lists the fields of a six-field expression, each with its number of values.
var cronFields = []struct {
	name string
	size int
}{{"second", 60}, {"minute", 60}, {"hour", 24}, {"day", 31}, {"month", 12}, {"weekday", 7}}

// checkSteps returns INVALID_ARGS if a step is larger than its field. The parser accepts such a step, and
// then matches only the first value of the range.
func checkSteps(expression string) error {
	texts := strings.Fields(expression)
	for i := 1; i <= min(len(texts), len(cronFields)); i++ { // from the right, because the second is optional
		field := cronFields[len(cronFields)-i]
		for part := range strings.SplitSeq(texts[len(texts)-i], ",") {
			_, text, _ := strings.Cut(part, "/")
			if step, err := strconv.Atoi(text); err == nil && step > field.size {
				return protocol.Errorf(protocol.CodeInvalidArgs, "invalid cron expression %.100q: the step %d exceeds the %d values of the %s field, and a step does not carry over "+
					"into the next field; use a smaller step, or a step in a larger field, such as \"0 */2 * * *\" for every two hours", expression, step, field.size, field.name)
			}
		}
	}
	return nil
}

// next returns the first tick after a time, in UTC, or the zero time if there is none.
func (c *calendar) next(after time.Time) time.Time {
	tick := c.nextDefined(after)
	for _, p := range c.pauses {
		if tick.After(p.From) && !tick.After(p.Until) {
			tick = c.nextDefined(p.Until)
		}
	}
	return tick
}

// nextDefined is like next, but ignores the pauses.
func (c *calendar) nextDefined(after time.Time) (tick time.Time) {
	if c.earlier != nil && after.Before(c.earlier.end) {
		tick, after = c.earlier.next(after), c.earlier.end
	}
	if tick.IsZero() {
		tick = c.nextMatch(after)
	}
	if !c.end.IsZero() && tick.After(c.end) {
		return time.Time{}
	}
	return tick
}

// nextMatch is like next for the expression alone.
//
// An expression that matches every hour follows elapsed time across a daylight saving change. Any other
// expression names times of day: those in a skipped hour become one tick at the change, and those in a
// repeated hour tick only in its first pass.
func (c *calendar) nextMatch(after time.Time) time.Time {
	// Each iteration searches from the time at to the end of a period with a constant UTC offset.
	for at := after.UTC().Truncate(time.Second).Add(time.Second); ; {
		start, end := at.In(c.zone).ZoneBounds()
		if !end.IsZero() && !end.After(at) { // ZoneBounds can end a leap year one day early
			end = at.Truncate(day).Add(day)
		}
		offset := c.offset(at)
		reading := at.Add(offset)
		if c.wall.fields.Hour&allHours != allHours && !start.IsZero() {
			if reached := start.Add(c.offset(start.Add(-time.Second))); at.Equal(start) || reading.Before(reached) {
				reading = reached // continue from the reading at which the previous period ended
			}
		}
		match := c.wall.next(reading.Add(-time.Second).UTC())
		if match.IsZero() {
			return match
		}
		tick := match.Add(-offset).UTC()
		switch {
		case tick.Before(at): // the clock skipped the matching time
			return at
		case end.IsZero() || tick.Before(end):
			return tick
		}
		at = end.UTC()
	}
}

// offset returns the zone's offset from UTC at t.
func (c *calendar) offset(t time.Time) time.Duration {
	_, seconds := t.In(c.zone).Zone()
	return time.Duration(seconds) * time.Second
}

// pending returns the tick to publish next if all ticks up to cursor are finished. It skips each tick that
// is at least catchUpWindow late, except the newest tick that is due. A tick that was pending at the start of a pause
// remains so until catchUpWindow after its end.
func (c *calendar) pending(cursor, now time.Time) time.Time {
	if n := len(c.pauses); n > 0 && now.Sub(c.pauses[n-1].Until) < catchUpWindow {
		before, began := *c, c.pauses[n-1].From
		before.pauses = c.pauses[:n-1]
		if tick := before.pending(cursor, began); !tick.IsZero() && !tick.After(began) {
			return tick
		}
	}
	oldest := now.Add(-catchUpWindow)
	if first := c.next(cursor); first.IsZero() || first.After(oldest) {
		return first
	}
	if recent := c.next(oldest); !recent.IsZero() && !recent.After(now) {
		return recent
	}
	// The newest due tick is the first second after which no tick is due.
	second := func(i int) time.Time { return time.Unix(cursor.Unix()+int64(i), 0).UTC() }
	return second(sort.Search(int(now.Unix()-cursor.Unix()), func(i int) bool {
		tick := c.next(second(i))
		return tick.IsZero() || tick.After(now)
	}))
}
