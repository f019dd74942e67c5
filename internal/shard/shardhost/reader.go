package shardhost

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// Reader loads messages from a shard's log for inspection. It must be used in the shard's
// goroutine. The shard's ledger.Owner embeds it to implement Loaded.
type Reader struct {
	waiting map[ledger.Key][]readFunc
}

// Loader is the part of ledger.Ledger that a Reader uses.
type Loader interface {
	Load(entries ...*ledger.Entry)
}

// readFunc receives the result of loading an entry (a queued message). m is nil if the entry was
// removed or err is not nil.
type readFunc func(e *ledger.Entry, m *message.Message, meta message.Meta, err error)

// Load loads the entries as one batch. It calls got for each of them in any order, with its index in entries,
// and then calls done. m is nil if the entry was removed or err is not nil.
func (r *Reader) Load(l Loader, entries []*ledger.Entry, got func(i int, e *ledger.Entry, m *message.Message, meta message.Meta, err error), done func()) {
	left := len(entries)
	if left == 0 {
		done()
		return
	}
	if r.waiting == nil {
		r.waiting = map[ledger.Key][]readFunc{}
	}
	var toLoad []*ledger.Entry
	for i, e := range entries {
		if len(r.waiting[e.Key]) == 0 {
			toLoad = append(toLoad, e)
		}
		r.waiting[e.Key] = append(r.waiting[e.Key], func(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
			got(i, e, m, meta, err)
			left--
			if left == 0 {
				done()
			}
		})
	}
	l.Load(toLoad...)
}

// Loaded passes a load result to all callbacks that are waiting for the entry.
func (r *Reader) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	r.Deliver(e, m, meta, err)
}

// Deliver is like Loaded, and reports whether a callback was waiting.
func (r *Reader) Deliver(e *ledger.Entry, m *message.Message, meta message.Meta, err error) bool {
	waiting := r.waiting[e.Key]
	delete(r.waiting, e.Key)
	for _, got := range waiting {
		got(e, m, meta, err)
	}
	return len(waiting) > 0
}
