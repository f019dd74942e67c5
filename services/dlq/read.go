package dlq

import (
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Loaded passes a message read from the log to the callers waiting for it.
func (d *dlqShard) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	d.reader.Loaded(e, m, meta, err)
}

// load reads dead letters from the log in one batch and calls got for each.
func (d *dlqShard) load(letters []*deadLetter, got func(l *deadLetter, m *message.Message, meta message.Meta, err error)) {
	entries := make([]*ledger.Entry, len(letters))
	byKey := make(map[ledger.Key]*deadLetter, len(letters))
	for i, l := range letters {
		entries[i], byKey[l.entry.Key] = l.entry, l
	}
	d.reader.Load(d.ledger, entries, func(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
		got(byKey[e.Key], m, meta, err)
	})
}

// listEntry returns a dead letter as it appears in a list. An unreadable dead letter is listed with
// the read error, so that it does not fail the whole page.
func listEntry(l *deadLetter, m *message.Message, meta message.Meta, err error) *protocol.DeadLetter {
	if m == nil && err == nil {
		return nil
	}
	if err != nil {
		m = &message.Message{ID: l.id}
		meta.Error = "failed to read dead letter from the log: " + err.Error()
	}
	return new(shardhost.DescribeDeadLetter(m, &meta, l.cause, false))
}

// describeFully returns a dead letter with its headers, its payload and its original payload.
func describeFully(l *deadLetter, m *message.Message, meta message.Meta) (_ *protocol.DeadLetter, err error) {
	letter := shardhost.DescribeDeadLetter(m, &meta, l.cause, true)
	letter.OriginalPayload, err = originalOf(m)
	return &letter, err
}
