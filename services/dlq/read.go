package dlq

import (
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// load reads dead letters from the log in one batch and passes them to done in the same order.
func (d *dlqShard) load(letters []*deadLetter, done func([]scanItem)) {
	entries, items := make([]*ledger.Entry, len(letters)), make([]scanItem, len(letters))
	for i, l := range letters {
		entries[i] = l.entry
	}
	d.Load(d.ledger, entries, func(i int, _ *ledger.Entry, m *message.Message, meta message.Meta, err error) {
		items[i] = scanItem{letter: letters[i], message: m, meta: meta, err: err}
	}, func() { done(items) })
}

// listEntry returns a dead letter as it appears in a list. An unreadable dead letter is listed with
// the read error, so that it does not fail the whole page.
func (item *scanItem) listEntry() *protocol.DeadLetter {
	l, m, meta, err := item.letter, item.message, item.meta, item.err
	if m == nil && err == nil {
		return nil
	}
	if err != nil {
		m = &message.Message{ID: l.entry.ID}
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
