package typed

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// The range of Unix milliseconds, from 1973 to 5138. Current times in seconds or microseconds, and durations of up to
// three years, are outside it.
const (
	minUnixMs = 1e11
	maxUnixMs = 1e14
)

// Layouts with which Waybill prints local times. They have an offset, so that ParseTime accepts them.
const (
	TimeLayout      = "2006-01-02 15:04:05Z07:00"
	MilliTimeLayout = "2006-01-02 15:04:05.000Z07:00"
)

var (
	// timeForm matches a time in upper case. Its groups are the date, the hour and minute, the second, and the hours
	// and minutes of the offset.
	timeForm = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d)(:\d\d(?:[.,]\d+)?)? ?(?:Z|UTC|([+-]\d\d)(?::?(\d\d))?)$`)
	// lostPlus matches an offset whose plus sign the decoding of a URL has turned into a space.
	lostPlus    = regexp.MustCompile(`:\d\d(?:\.\d+)? \d\d:?\d\d$`)
	unixSeconds = regexp.MustCompile(`^[1-9]\d{8,10}(?:\.\d+)?$`)
)

// ParseTime parses a date and time with a zone, such as "2030-03-04T12:00:00Z" or "2030-03-04 13:00+01:00", or Unix
// milliseconds from 1973 on. It refuses a time without a zone, because the sender's and the reader's zones can differ.
func ParseTime(text string) (time.Time, error) {
	text = strings.ToUpper(strings.TrimSpace(text))
	if at, err := time.Parse(time.RFC3339, text); err == nil {
		return at, nil
	}
	ms, err := ParseInt(text)
	switch {
	case err == nil && minUnixMs <= ms && ms < maxUnixMs:
		return time.UnixMilli(ms).UTC(), nil
	case unixSeconds.MatchString(text):
		return time.Time{}, errors.New("the number looks like Unix seconds, but the unit is milliseconds: multiply it by 1000")
	case err == nil:
		return time.Time{}, errors.New("as Unix milliseconds, the number is not a time from 1973 to 5138: use milliseconds since 1970, or a time such as 2030-03-04T12:00:00Z")
	case lostPlus.MatchString(text):
		return time.Time{}, errors.New("the offset has no sign: in a URL, write + as %2B")
	}
	parts := timeForm.FindStringSubmatch(text)
	if parts == nil {
		return time.Time{}, errors.New("must be a date and time with a zone (RFC 3339), such as 2030-03-04T12:00:00Z or 2030-03-04 13:00:00+01:00, or Unix milliseconds")
	}
	at, err := time.Parse(time.RFC3339, fmt.Sprintf("%sT%s%s%s:%s", parts[1], parts[2], cmp.Or(parts[3], ":00"), cmp.Or(parts[4], "+00"), cmp.Or(parts[5], "00")))
	if err != nil {
		return time.Time{}, errors.New("the month, day, time of day or offset is out of range")
	}
	return at, nil
}

// ParsePastTime parses a time, or a positive duration that counts back from now.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	d, durationErr := ParseDuration(text)
	if d > 0 {
		return now.Add(-d), nil
	}
	at, err := ParseTime(text)
	switch {
	case err == nil:
		return at, nil
	case errors.Is(durationErr, errDurationCalendar):
		return at, durationErr
	default:
		return at, fmt.Errorf("%w; for a time ago, use a positive duration such as 24h or 7d", err)
	}
}
