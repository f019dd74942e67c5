package message

import (
	"math"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// SetExpiry stores the time by which m's first attempt must start, rounded up to milliseconds. The expiry
// is a header, so it stays with the message on every broker and through every transfer.
func (m *Message) SetExpiry(at time.Time) {
	if m.Headers == nil {
		m.Headers = make(map[string][]string, 1)
	}
	m.Headers[protocol.HeaderExpiresAt] = []string{strconv.FormatInt(at.Add(time.Millisecond-1).UnixMilli(), 10)}
}

// Expiry returns the time that was passed to SetExpiry in Unix nanoseconds, or 0.
func (m *Message) Expiry() int64 {
	if values := m.Headers[protocol.HeaderExpiresAt]; len(values) > 0 {
		return parseExpiry(values[0])
	}
	return 0
}

// parseExpiry returns 0 for an invalid value, which only a program other than Waybill can have written.
func parseExpiry(text string) int64 {
	ms, err := strconv.ParseInt(text, 10, 64)
	if err != nil || ms < 0 || ms > math.MaxInt64/int64(time.Millisecond) {
		return 0
	}
	return ms * int64(time.Millisecond)
}
