package wire

import (
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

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
		at := strings.EqualFold(name, protocol.HeaderDeliverAt)
		if !at && !strings.EqualFold(name, protocol.HeaderDelayMs) {
			continue
		}
		if given || len(values) != 1 {
			return due, protocol.Errorf(protocol.CodeInvalidArgs, "conflicting schedule headers: send only one of %s and %s, once", protocol.HeaderDeliverAt, protocol.HeaderDelayMs)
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
	return protocol.CheckSchedule(due, now)
}

func parseDeliverAt(s string) (time.Time, error) {
	if ms, err := strconv.ParseInt(s, 10, 64); err == nil && s[0] != '+' {
		return time.UnixMilli(ms), nil
	}
	due, err := time.Parse(time.RFC3339Nano, s)
	if err != nil {
		return due, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: use RFC 3339 with a time zone (such as 2026-03-04T05:06:07Z) or milliseconds since 1970", protocol.HeaderDeliverAt, s)
	}
	return due, nil
}

func parseDelay(s string, now time.Time) (time.Time, error) {
	ms, err := strconv.ParseInt(s, 10, 64)
	if err != nil || ms < 0 || s[0] < '0' || s[0] > '9' {
		return now, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be a whole number of milliseconds, 0 or more", protocol.HeaderDelayMs, s)
	}
	if ms > protocol.MaxSchedule.Milliseconds() {
		return now, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %d: the delay is more than ten years", protocol.HeaderDelayMs, ms)
	}
	return now.Add(time.Duration(ms) * time.Millisecond), nil
}
