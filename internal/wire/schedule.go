package wire

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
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
	if s == "0" { // the TypeScript SDK sends it for a time before 1970
		return time.Time{}, nil
	}
	due, err := typed.ParseTime(s)
	if err != nil {
		return due, invalidHeader(protocol.HeaderDeliverAt, s, err)
	}
	return due, nil
}

func invalidHeader(name, value string, cause any) error {
	return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: %v", name, value, cause)
}

func parseDelay(s string, now time.Time) (time.Time, error) {
	ms, err := typed.ParseMilliseconds(s)
	if err != nil {
		return now, invalidHeader(protocol.HeaderDelayMs, s, err)
	}
	if ms < 0 {
		return now, invalidHeader(protocol.HeaderDelayMs, s, "must be 0 or more")
	}
	if ms > protocol.MaxSchedule.Milliseconds() {
		return now, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %d: the delay is more than ten years", protocol.HeaderDelayMs, ms)
	}
	return now.Add(time.Duration(ms) * time.Millisecond), nil
}
