package shardhost

import (
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
)

// Reader loads messages from a shard's log for inspection. It must be used in the shard's
// goroutine. The shard's ledger.Owner must forward its Loaded calls to Reader.Loaded.
type Reader struct {
	waiting map[ledger.Key][]ReadFunc
}

// ReadFunc receives the result of loading an entry (a queued message). m is nil if the entry was
// removed or err is not nil.
type ReadFunc func(e *ledger.Entry, m *message.Message, meta message.Meta, err error)

// Load loads the entries as one batch and calls got for each of them.
func (r *Reader) Load(l *ledger.Ledger, entries []*ledger.Entry, got ReadFunc) {
	if r.waiting == nil {
		r.waiting = map[ledger.Key][]ReadFunc{}
	}
	var toLoad []*ledger.Entry
	for _, e := range entries {
		if len(r.waiting[e.Key]) == 0 {
			toLoad = append(toLoad, e)
		}
		r.waiting[e.Key] = append(r.waiting[e.Key], got)
	}
	l.Load(toLoad...)
}

// Loaded passes a load result to all callbacks that are waiting for the entry.
func (r *Reader) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	waiting := r.waiting[e.Key]
	delete(r.waiting, e.Key)
	for _, got := range waiting {
		got(e, m, meta, err)
	}
}
