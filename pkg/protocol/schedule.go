package protocol

import (
	"strconv"
	"strings"
	"time"
)

// MaxSchedule is how far ahead a message may be scheduled: ten years.
const MaxSchedule = 3653 * 24 * time.Hour

// ExtractSchedule removes HeaderDeliverAt and HeaderDelayMs from headers, ignoring case, and
// returns the delivery time of a message that arrived at now. It returns the zero time if the
// message is due immediately.
//
// It returns INVALID_ARGS if both headers are set, one is repeated or malformed, or the time is
// more than MaxSchedule ahead.
func ExtractSchedule(headers map[string][]string, now time.Time) (time.Time, error) {
	var due time.Time
	given := false
	for name, values := range headers {
		at := strings.EqualFold(name, HeaderDeliverAt)
		if !at && !strings.EqualFold(name, HeaderDelayMs) {
			continue
		}
		if given || len(values) != 1 {
			return due, Errorf(CodeInvalidArgs, "conflicting schedule headers: send only one of %s and %s, once", HeaderDeliverAt, HeaderDelayMs)
		}
		given = true
		var err error
		if at {
			due, err = parseDeliverAt(values[0])
		} else {
			due, err = parseDelay(values[0], now)
		}
		if err != nil {
			return due, err
		}
		delete(headers, name)
	}
	return CheckSchedule(due, now)
}

// CheckSchedule returns due, or the zero time if due is not after now. It returns INVALID_ARGS if
// due is more than MaxSchedule ahead.
func CheckSchedule(due, now time.Time) (time.Time, error) {
	if due.After(now.Add(MaxSchedule)) {
		return time.Time{}, Errorf(CodeInvalidArgs, "delivery time %s is more than ten years ahead", due.Format(time.RFC3339))
	}
	if !due.After(now) {
		return time.Time{}, nil
	}
	return due, nil
}

func parseDeliverAt(s string) (time.Time, error) {
	if ms, err := strconv.ParseInt(s, 10, 64); err == nil && s[0] != '+' {
		return time.UnixMilli(ms), nil
	}
	due, err := time.Parse(time.RFC3339Nano, s)
	if err != nil {
		return due, Errorf(CodeInvalidArgs, "invalid %s %.64q: use RFC 3339 with a time zone (such as 2026-03-04T05:06:07Z) or milliseconds since 1970", HeaderDeliverAt, s)
	}
	return due, nil
}

func parseDelay(s string, now time.Time) (time.Time, error) {
	ms, err := strconv.ParseInt(s, 10, 64)
	if err != nil || ms < 0 || s[0] < '0' || s[0] > '9' {
		return now, Errorf(CodeInvalidArgs, "invalid %s %.64q: must be a whole number of milliseconds, 0 or more", HeaderDelayMs, s)
	}
	if ms > MaxSchedule.Milliseconds() {
		return now, Errorf(CodeInvalidArgs, "invalid %s %d: the delay is more than ten years", HeaderDelayMs, ms)
	}
	return now.Add(time.Duration(ms) * time.Millisecond), nil
}
