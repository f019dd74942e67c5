package shardtest

import (
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Ledger is an in-memory fake of a shard's ledger. Writes are visible immediately. A tag passed
// with a write is notified only when the test calls Commit.
type Ledger struct {
	// Owner is the value that Epoch returns.
	Owner uint64
	// Adopted holds the tags of the messages that were passed to Adopt.
	Adopted []any

	builtin  *Store
	queues   map[string]*ledger.Queue
	metadata map[string][]byte
	counts   map[string][ledger.NumCounters]uint64
	dedup    map[ledger.DedupKey]bool
	tags     []broker.CommitNotifier
}

func newLedger() *Ledger {
	return &Ledger{
		Owner: 2, queues: map[string]*ledger.Queue{}, metadata: map[string][]byte{},
		counts: map[string][ledger.NumCounters]uint64{}, dedup: map[ledger.DedupKey]bool{},
	}
}

func (l *Ledger) createQueue(name string) *ledger.Queue {
	if l.queues[name] == nil {
		l.queues[name] = &ledger.Queue{Name: name}
	}
	return l.queues[name]
}

// Commit notifies the tags of the metadata entries that were written since the last call.
func (l *Ledger) Commit() {
	tags := l.tags
	l.tags = nil
	for _, tag := range tags {
		tag.Committed()
	}
}

// CopyMetadata copies the metadata of a previous owner's ledger.
func (l *Ledger) CopyMetadata(previous *Ledger) {
	l.Owner, l.metadata = previous.Owner+1, maps.Clone(previous.metadata)
}

// PutMetadata sets a metadata entry, or deletes it if value is nil.
func (l *Ledger) PutMetadata(key string, value []byte, tag any) error {
	if l.metadata[key] = value; value == nil {
		delete(l.metadata, key)
	}
	if notifier, ok := tag.(broker.CommitNotifier); ok {
		l.tags = append(l.tags, notifier)
	}
	return nil
}

// Metadata returns a metadata entry, or nil.
func (l *Ledger) Metadata(key string) []byte { return l.metadata[key] }

// AllMetadata iterates over the metadata entries.
func (l *Ledger) AllMetadata() iter.Seq2[string, []byte] { return maps.All(l.metadata) }

// AllCommitted reports whether no tag is waiting for Commit.
func (l *Ledger) AllCommitted() bool { return len(l.tags) == 0 }

// Epoch returns l.Owner.
func (l *Ledger) Epoch() uint64 { return l.Owner }

// Queue returns a queue that has had a builtin entry, or nil.
func (l *Ledger) Queue(name string) *ledger.Queue { return l.queues[name] }

// Queues iterates over the queues that have had a builtin entry.
func (l *Ledger) Queues() iter.Seq[*ledger.Queue] { return maps.Values(l.queues) }

// CounterQueues iterates over the queues that have counters.
func (l *Ledger) CounterQueues() iter.Seq[*ledger.Queue] {
	return func(yield func(*ledger.Queue) bool) {
		for name := range l.counts {
			if !yield(&ledger.Queue{Name: name}) {
				return
			}
		}
	}
}

// DeleteQueue deletes a queue.
func (l *Ledger) DeleteQueue(name string) { delete(l.queues, name) }

// Entry returns the builtin entry with key k, or nil.
func (l *Ledger) Entry(k ledger.Key) *ledger.Entry { return l.builtin.Entry(k) }

// EntriesOf iterates over a queue's builtin entries whose keys exceed after.
func (l *Ledger) EntriesOf(name string, after ledger.Key) iter.Seq[*ledger.Entry] {
	return slices.Values(slices.DeleteFunc(l.builtin.EntriesOf(name), func(e *ledger.Entry) bool { return e.Key <= after }))
}

// Scan iterates over the builtin entries.
func (l *Ledger) Scan() iter.Seq[*ledger.Entry] { return l.builtin.Entries() }

// PrepareFind reports that Find needs no preparation.
func (*Ledger) PrepareFind(string) bool { return true }

// Unsettled returns the number of a queue's builtin entries.
func (l *Ledger) Unsettled(name string) int64 { return int64(l.builtin.LiveCount(name)) }

// Live returns the number of builtin entries, and no bytes.
func (l *Ledger) Live() (messages, bytes int64) { return int64(len(l.builtin.entries)), 0 }

// Count adds n to a counter. All counts stay uncommitted.
func (l *Ledger) Count(name string, c ledger.Counter, n uint64) {
	counts := l.counts[name]
	counts[c] += n
	l.counts[name] = counts
}

// CountWith increments a counter.
func (l *Ledger) CountWith(q *ledger.Queue, c ledger.Counter) { l.Count(q.Name, c, 1) }

// CountAll adds to all counters of a queue.
func (l *Ledger) CountAll(name string, counts *[ledger.NumCounters]uint64) {
	for c := range ledger.NumCounters {
		l.Count(name, c, counts[c])
	}
}

// Uncommitted returns a queue's counters.
func (l *Ledger) Uncommitted(name string) [ledger.NumCounters]uint64 { return l.counts[name] }

// Adopt appends tag to l.Adopted and remembers dedup for IsDuplicate. It stores no message.
func (l *Ledger) Adopt(_ *message.Message, _ message.Meta, dedup *ledger.DedupKey, tag any) error {
	l.Adopted, l.dedup[*dedup] = append(l.Adopted, tag), true
	return nil
}

// IsDuplicate reports whether key was passed to Adopt.
func (l *Ledger) IsDuplicate(key ledger.DedupKey) bool { return l.dedup[key] }

// Audit returns an empty audit.
func (*Ledger) Audit() ledger.Audit { return ledger.Audit{} }

// RetainedBytes returns 0.
func (*Ledger) RetainedBytes() int64 { return 0 }

// CheckDedupShare returns nil.
func (*Ledger) CheckDedupShare(uint32) error { return nil }

// AccountUsage returns no usage.
func (*Ledger) AccountUsage(uint32, int64) wire.Usage { return wire.Usage{} }

// Usage returns no usage.
func (*Ledger) Usage(int64) wire.Usage { return wire.Usage{} }

// SetSettledBy does nothing.
func (*Ledger) SetSettledBy(*ledger.Entry, *ledger.Worker, time.Duration) {}

// WorkerEpoch returns l.Owner.
func (l *Ledger) WorkerEpoch() uint64 { return l.Owner }

// Find returns the entries of a message in a queue.
func (l *Ledger) Find(queue string, id protocol.MessageID) (all []*ledger.Entry) {
	for e := range l.EntriesOf(queue, 0) {
		if e.ID == id {
			all = append(all, e)
		}
	}
	return all
}

// MaxPayload returns a limit that no test reaches.
func (*Ledger) MaxPayload() int { return 1 << 30 }

// Load does nothing.
func (*Ledger) Load(...*ledger.Entry) {}

// Meta returns no delivery state.
func (*Ledger) Meta(*ledger.Entry) message.Meta { return message.Meta{} }

// SetReplacedBy does nothing.
func (*Ledger) SetReplacedBy(*ledger.Entry, protocol.MessageID) {}

// Require permits every feature, as in a new mesh.
func (*Ledger) Require(format.Feature) error { return nil }
