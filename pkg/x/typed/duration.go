package typed

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
)

const day = 24 * time.Hour

// durationTerm matches the first number of a duration and its unit. The console prints a no-break space between them.
var durationTerm = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)[ \x{a0}]*(\pL+)[ \x{a0}]*`)

var (
	errDurationForm     = errors.New("must be a duration with a unit (ms, s, m, h, d or w), such as 30s, 1h30m or 7d")
	errDurationCalendar = errors.New("months and years have no fixed length: use days, such as 30d, or a lowercase m for minutes")
	errDurationRange    = errors.New("the duration is too long")
	errNegative         = errors.New("must not be negative")
)

// ParseDuration parses a sum of numbers with units, such as "1h30m", "1.5 days" or "7d", or "0". A day has 24 hours.
// The result is not negative.
func ParseDuration(text string) (total time.Duration, _ error) {
	rest := strings.TrimPrefix(strings.TrimSpace(text), "+")
	switch {
	case rest == "0":
		return 0, nil
	case strings.HasPrefix(rest, "-"):
		return 0, errNegative
	case strings.Contains(rest, ","):
		return 0, errors.New("a comma in a duration is ambiguous: use a decimal point, and no thousands separator")
	}
	for {
		term := durationTerm.FindStringSubmatch(rest)
		if term == nil {
			return 0, errDurationForm
		}
		unit, factor, err := durationUnit(term[2])
		if err != nil {
			return 0, err
		}
		d, err := time.ParseDuration(term[1] + unit)
		if err != nil || d > (math.MaxInt64-total)/factor {
			return 0, errDurationRange
		}
		if total, rest = total+d*factor, rest[len(term[0]):]; rest == "" { //nolint:durationcheck // factor is a count, such as 24 for days
			return total, nil
		}
	}
}

// durationUnit returns the named unit as a multiple of a unit of time.ParseDuration.
func durationUnit(name string) (unit string, factor time.Duration, _ error) {
	if name == "M" {
		return "", 0, errDurationCalendar
	}
	switch name = strings.ToLower(name); name {
	case "ns", "us", "µs", "μs", "ms":
		return name, 1, nil
	case "s", "sec", "second", "seconds", "m", "min", "minute", "minutes", "h", "hour", "hours":
		return name[:1], 1, nil
	case "d", "day", "days":
		return "h", 24, nil
	case "w", "week", "weeks":
		return "h", 7 * 24, nil
	case "mo", "month", "months", "y", "year", "years":
		return "", 0, errDurationCalendar
	default:
		return "", 0, errDurationForm
	}
}

// ParseWholeMilliseconds parses a duration and returns it in milliseconds. It refuses a fraction of a millisecond.
func ParseWholeMilliseconds(text string) (int64, error) {
	d, err := ParseDuration(text)
	if d%time.Millisecond != 0 {
		return 0, errors.New("must be a whole number of milliseconds")
	}
	return d.Milliseconds(), err
}

// ParseMilliseconds parses the value of a setting whose name gives milliseconds as the unit: a whole number, which may
// be negative, or a duration.
func ParseMilliseconds(text string) (int64, error) {
	if n, err := ParseInt(text); err == nil {
		return n, nil
	}
	ms, err := ParseWholeMilliseconds(text)
	if errors.Is(err, errDurationForm) {
		return 0, errors.New("must be a whole number of milliseconds, or a duration such as 30s")
	}
	return ms, err
}

// FormatDuration formats d without rounding. A duration of a day or more starts with the days and
// omits trailing zero units, such as 2d or 68d8h16m.
func FormatDuration(d time.Duration) string {
	if d < day {
		return d.String()
	}
	days, rest := fmt.Sprintf("%dd", int64(d/day)), d%day
	switch {
	case rest == 0:
		return days
	case rest%time.Hour == 0:
		return days + strings.TrimSuffix(rest.String(), "0m0s")
	case rest%time.Minute == 0:
		return days + strings.TrimSuffix(rest.String(), "0s")
	default:
		return days + rest.String()
	}
}
