package wire

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// ExtractExpiry removes HeaderTTL and HeaderExpiresAt from headers, ignoring case, and returns the expiry
// of a message that arrived at now and is scheduled for due. due is zero for an immediate message. The
// result is zero if neither header is set. Otherwise it is after the Unix epoch, and may be in the past.
//
// It returns INVALID_ARGS if both headers are set, one is repeated or malformed, or the expiry is not
// after due or is more than MaxTTL after it.
func ExtractExpiry(headers map[string][]string, now, due time.Time) (expiry time.Time, err error) {
	start := now
	if !due.IsZero() {
		start = due
	}
	for name, values := range headers {
		isTTL := strings.EqualFold(name, protocol.HeaderTTL)
		switch {
		case !isTTL && !strings.EqualFold(name, protocol.HeaderExpiresAt):
			continue
		case !expiry.IsZero() || len(values) != 1:
			err = protocol.Errorf(protocol.CodeInvalidArgs, "conflicting expiry headers: send only one of %s and %s, once", protocol.HeaderTTL, protocol.HeaderExpiresAt)
		case isTTL:
			expiry, err = parseTTL(values[0], start)
		default:
			expiry, err = parseExpiresAt(values[0], start)
		}
		if err != nil {
			return time.Time{}, err
		}
		delete(headers, name)
	}
	if !expiry.IsZero() && !expiry.After(due) {
		return time.Time{}, protocol.Errorf(protocol.CodeInvalidArgs, "the message would expire at %s, before it is due at %s: set a later expiry, or use a TTL",
			expiry.UTC().Format(time.RFC3339Nano), due.UTC().Format(time.RFC3339Nano))
	}
	return expiry, nil
}

func parseTTL(s string, start time.Time) (time.Time, error) {
	ms, err := typed.ParseMilliseconds(s)
	if err != nil {
		return time.Time{}, invalidHeader(protocol.HeaderTTL, s, err)
	}
	if ms < 1 || ms > protocol.MaxTTL.Milliseconds() {
		return time.Time{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be a whole number of milliseconds from 1 to %d (ten years)", protocol.HeaderTTL, s, protocol.MaxTTL.Milliseconds())
	}
	return start.Add(time.Duration(ms) * time.Millisecond), nil
}

func parseExpiresAt(s string, start time.Time) (time.Time, error) {
	at, err := typed.ParseTime(s)
	switch earliest := time.UnixMilli(1); {
	case err != nil:
		return at, invalidHeader(protocol.HeaderExpiresAt, s, err)
	case at.After(start.Add(protocol.MaxTTL)):
		return at, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be at most ten years after the message is due", protocol.HeaderExpiresAt, s)
	case at.Before(earliest):
		return earliest, nil
	default:
		return at, nil
	}
}
