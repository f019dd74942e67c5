package client

import (
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// TTL sets Message.TTL, the time after the message is due within which its first attempt must start.
// It is rounded up to whole milliseconds.
func TTL(d time.Duration) PublishOption {
	return publishOption(func(m *Message) { m.TTL = d })
}

// ExpiresAt sets Message.ExpiresAt. With a time in the past, the message is stored and never delivered.
func ExpiresAt(t time.Time) PublishOption {
	return publishOption(func(m *Message) { m.ExpiresAt = t })
}

// ExpiresAt returns the time by which the message's first attempt had to start, or the zero time if it
// has no expiry. Retries are delivered after that time too.
func (d *Delivery) ExpiresAt() time.Time {
	ms, err := strconv.ParseInt(d.Header(protocol.HeaderExpiresAt), 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// setExpiryHeader validates TTL and ExpiresAt and sets the corresponding header.
func (m *Message) setExpiryHeader(msg *nats.Msg) error {
	switch {
	case m.TTL < 0 || m.TTL > protocol.MaxTTL:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid TTL %v: must be positive and at most ten years", m.TTL)
	case m.TTL > 0 && !m.ExpiresAt.IsZero():
		return protocol.Errorf(protocol.CodeInvalidArgs, "both TTL and ExpiresAt are set: use only one")
	case m.TTL > 0:
		setHeader(msg, protocol.HeaderTTL, strconv.FormatInt((m.TTL+time.Millisecond-1).Milliseconds(), 10))
	case !m.ExpiresAt.IsZero():
		setHeader(msg, protocol.HeaderExpiresAt, m.ExpiresAt.UTC().Format(time.RFC3339Nano))
	}
	return nil
}
