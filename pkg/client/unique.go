package client

import (
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// UniqueKey sets Message.UniqueKey, so that the queue has at most one running and one waiting message with this key.
// With an empty key, the publish returns INVALID_ARGS.
func UniqueKey(key string) PublishOption {
	return publishOption(func(m *Message) { m.UniqueKey, m.needsUniqueKey = key, true })
}

// Replace sets Message.Replace. Together with UniqueKey and Delay, it debounces publishes.
func Replace() PublishOption {
	return publishOption(func(m *Message) { m.Replace = true })
}

// setUniqueHeaders validates UniqueKey and Replace and sets their headers.
func (m *Message) setUniqueHeaders(msg *nats.Msg) error {
	if m.UniqueKey == "" && !m.Replace && !m.needsUniqueKey {
		return nil
	}
	if err := protocol.CheckUniqueKey(m.UniqueKey); err != nil {
		return err
	}
	setHeader(msg, protocol.HeaderUniqueKey, m.UniqueKey)
	if m.Replace {
		setHeader(msg, protocol.HeaderUniqueReplace, "true")
	}
	return nil
}
