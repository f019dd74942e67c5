package ledger

import (
	"cmp"
	"iter"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// A result is an entry that records how a message has finished. It is logged, loaded, compacted and resharded like any
// other entry. It is not a message: it changes no counter, and only the methods of this file return it. Its Queue is
// separate from the one that holds the messages of the same name.

// memoryPerResult estimates the bytes of memory per result, including the owner's index.
const memoryPerResult = clientwire.ResultOverhead

// results holds the results of a ledger.
type results struct {
	entries entryIndex
	queues  map[string]*Queue
	count   int64
}

// StoreResult stages a result, for which meta.FinalState must be set. The commit may be deferred like that of Settle,
// and includes a settlement that directly follows. Owner.Committed reports the result with KindAccept. The caller
// may reuse m at once, and must then ignore Commit.Message.
//
// StoreResult returns PAYLOAD_TOO_LARGE if m does not fit into a commit. Nothing is staged on error.
func (l *Ledger) StoreResult(m *message.Message, meta message.Meta) error {
	wasLazy := l.stage.isLazy
	l.stage.isLazy = true
	err := l.stage.accept(m, []message.Meta{meta}, nil, nil, nil) // its size estimate leaves room for the settlement
	l.stage.isLazy = wasLazy
	return err
}

// DeleteResult stages the removal of a result, unless that was already done. Owner.Committed reports it with KindSettle.
func (l *Ledger) DeleteResult(e *Entry) {
	if e.isMutable() {
		l.stageRemoval(e, Discarded, nil)
	}
}

// Results iterates over the results in key order.
func (l *Ledger) Results() iter.Seq[*Entry] { return l.results.entries.inOrder() }

// Result returns the result with key k, or nil.
func (l *Ledger) Result(k Key) *Entry { return l.results.entries.get(k) }

// IsResult reports whether e is a result and not a message.
func (e *Entry) IsResult() bool { return e.flags.has(flagResult) }

// FinalState returns the Meta.FinalState of a result.
func (e *Entry) FinalState() Counter { return Counter(e.OwnerTag) }

// FinishedAt returns when a result was stored, rounded down to a second.
func (e *Entry) FinishedAt() time.Time { return time.Unix(int64(e.Attempt), 0) }

// ResultSize returns the bytes that a result counts toward its queue's limit.
func (e *Entry) ResultSize() int64 {
	return int64(e.Size) + int64(e.detailSize) - int64(len(e.Queue.Name)) + clientwire.ResultOverhead
}

func (s *state) addResult(e *Entry, m *message.Summary, meta *message.Meta) {
	if e.Queue = s.results.queues[meta.Queue]; e.Queue == nil {
		e.Queue = &Queue{Name: meta.Queue}
		s.results.queues[meta.Queue] = e.Queue
	}
	e.flags, e.OwnerTag, e.Due, e.Generation = flagResult, meta.FinalState, meta.Due, meta.Generation
	e.publisher, e.Attempt = meta.Owner, m.Published
	s.results.entries.put(e)
	s.countResult(e, 1)
	s.pinEntry(e)
	s.touched = append(s.touched, e)
}

func (s *state) removeResult(e *Entry) {
	s.results.entries.remove(e.Key)
	s.countResult(e, -1)
	if e.Queue.Live == 0 {
		delete(s.results.queues, e.Queue.Name)
	}
}

func (s *state) countResult(e *Entry, sign int64) {
	e.Queue.Live += sign
	s.results.count += sign
	change := wire.Usage{Memory: sign * memoryPerResult, Storage: sign * (weightEntry + int64(e.Size))}
	s.weight += change.Storage
	s.retainedBytes += sign * int64(e.Size)
	s.accounts.add(e.publisher, change)
}

// anyEntry returns the live message, result or record with key k, or nil.
func (s *state) anyEntry(k Key) *Entry {
	if e := s.entries.get(k); e != nil {
		return e
	}
	return cmp.Or(s.results.entries.get(k), s.records.entries.get(k))
}
