package history

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

const (
	// memoryPerBatch estimates the bytes of a batch, excluding its descriptor, for which the ledger charges.
	memoryPerBatch = 320
	// storagePerPart estimates the bytes that JetStream adds to a message.
	storagePerPart = 64
	maxRetryDelay  = 10 * time.Second
)

// Loop schedules work around the goroutine of a ledger.
type Loop interface {
	// Spawn runs task on another goroutine.
	Spawn(task func())
	// Post runs f on the ledger's goroutine. It returns false if the ledger has closed.
	Post(f func()) bool
}

// LoadFunc reads ledger entries. It calls got for each, with a nil message if that is unreadable or removed, and then done.
type LoadFunc func(entries []*ledger.Entry, got func(i int, _ *ledger.Entry, m *message.Message, meta message.Meta, err error), done func())

// Archive is the history of one shard. All methods except Read must be called on the goroutine of its ledger. They reflect
// a change as soon as it is staged. The zero value is empty and disabled.
type Archive struct {
	catalog

	Conn   *nats.Conn
	Ledger *ledger.Ledger
	Loop   Loop
	Load   LoadFunc
	Log    *slog.Logger
	// Now returns the mesh time in Unix milliseconds.
	Now func() int64

	stream stream
	ctx    context.Context //nolint:containedctx // the shard's lifetime
	cancel context.CancelFunc

	usage      wire.Usage
	sizes      map[string]map[uint32]int64 // see SizesOf; none is empty
	nextExpiry int64                       // no batch expires before it

	// newest is the highest sequence that has had a descriptor. Each of the shard's parts up to it has one, or is deleted.
	newest     uint64
	moves      []*Move // the first is in progress
	hasStream  bool
	tombstones []*batch // committed ones
	isDeleting bool
}

// catalog keeps the field of an Archive private.
type catalog = Catalog

// batch is the state of a descriptor.
type batch struct {
	Group

	key   string
	sum   uint64 // of the descriptor from which Catalog.update has read it
	parts []part
	usage wire.Usage // what Archive.charge has added for it

	number     uint32
	tableBytes int
	staged     table // nil once the ledger has the table
	version    int   // increases with each write of the descriptor
	bounds
}

// bounds summarizes the entries of a batch.
type bounds struct {
	firstStart, lastStart, lastExpiry int64
	firstEnd                          int64 // of those that have a value
	states                            uint8 // a bit for each
}

// Open indexes the descriptors in the ledger, and resumes the deletions of the previous owner. It takes over earlier, which
// is from an earlier state of the ledger, or nil.
func (a *Archive) Open(earlier *Catalog) {
	a.stream, a.nextExpiry = stream{a.Conn, layout.HistorySubject(a.Ledger.Name())}, math.MaxInt64
	a.catalog = *cmp.Or(earlier, &Catalog{batches: make(map[uint32]*batch)})
	a.sizes = make(map[string]map[uint32]int64)
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.tombstones = a.update(a.Ledger.AllMetadata(), a.Log.With("shard", a.Ledger.Name()))
	for _, b := range slices.AppendSeq(slices.Clone(a.tombstones), maps.Values(a.batches)) {
		a.count(b)
	}
	a.deleteNext()
}

// Close ends the writes and deletions in progress.
func (a *Archive) Close() { a.cancel() }

// IsEnabled reports whether the mesh's format level allows Move.
func (a *Archive) IsEnabled() bool { return a.Ledger != nil && a.Ledger.Allows(format.History) }

// Usage returns the memory and storage of the history, which are part of the ledger's.
func (a *Archive) Usage() wire.Usage { return a.usage }

// Len returns the number of items, including expired ones whose batch has not expired.
func (a *Archive) Len() int { return a.index.used }

func newBatch(d *descriptor) *batch { return &batch{Group: d.Group, key: d.key(), parts: d.parts} }

// count charges a batch that has been added to the catalog.
func (a *Archive) count(b *batch) {
	a.charge(b, 1)
	a.newest = max(a.newest, b.parts[len(b.parts)-1].seq)
	if b.number != 0 {
		a.nextExpiry = min(a.nextExpiry, b.lastExpiry)
	}
}

// remove reverses add and count.
func (a *Archive) remove(b *batch) {
	for key := range a.tableOf(b).rows() {
		a.index.remove(slot{hashOf(key), b.number})
	}
	delete(a.batches, b.number)
	a.charge(b, -1)
	b.number = 0
}

func (a *Archive) charge(b *batch, sign int64) {
	change, size := wire.Usage{Memory: sign * b.usage.Memory, Storage: sign * b.usage.Storage}, sign*int64(b.tableBytes)
	a.Ledger.Charge(b.Owner, change)
	a.usage = a.usage.Add(change).Add(wire.Usage{Memory: size + sign*ledger.MemoryPerMetadata, Storage: size})
	if b.Queue == "" || b.tableBytes == 0 {
		return
	}
	if a.sizes[b.Queue] == nil {
		a.sizes[b.Queue] = make(map[uint32]int64)
	}
	sizes := a.sizes[b.Queue]
	if sizes[b.Owner] += change.Storage + size; sizes[b.Owner] == 0 {
		delete(sizes, b.Owner)
	}
	if len(sizes) == 0 {
		delete(a.sizes, b.Queue)
	}
}

// tableOf returns the entries of b. The result must not be kept, because it would pin the memory around it.
func (a *Archive) tableOf(b *batch) table {
	if b.staged != nil || b.tableBytes == 0 {
		return b.staged
	}
	value := a.Ledger.Metadata(b.key)
	return value[len(value)-b.tableBytes:]
}

// put stages the descriptor of b, which must not be indexed, with the given entries. Without any, b's parts are deleted after
// the commit.
func (a *Archive) put(b *batch, entries []Entry) {
	d := descriptor{b.Group, b.parts, newTable(entries)}
	_ = a.Ledger.PutOwnedMetadata(b.Owner, b.key, d.encode(), nil) // maxTableBytes is below the limit
	a.index.reserve(len(entries))
	a.add(b, d.table)
	a.count(b)
	b.staged = d.table
	b.version++
	version := b.version
	a.Ledger.AfterCommit(func() {
		if b.version != version {
			return
		}
		if b.staged = nil; b.number == 0 {
			a.tombstones = append(a.tombstones, b)
			a.deleteNext()
		}
	})
}

// retry calls f until it succeeds or the archive closes, and reports whether it has succeeded. failure is logged.
func (a *Archive) retry(shard, failure string, f func() error) bool {
	delays := backoff.NewExponentialBackOff()
	delays.MaxInterval = maxRetryDelay
	_, err := backoff.Retry(a.ctx, func() (struct{}, error) { return struct{}{}, f() },
		backoff.WithBackOff(delays), backoff.WithMaxElapsedTime(0),
		backoff.WithNotify(func(err error, _ time.Duration) { a.Log.Warn(failure, "shard", shard, "error", err) })) //nolint:sloglint // the callers pass constants
	return err == nil
}

// Item is an entry of an Archive, with the location of its value.
type Item struct {
	Group
	Entry

	parts []part
}

// IsStored reports whether the item is in an Archive, unlike one that the caller has added to a Page.
func (i *Item) IsStored() bool { return i.parts != nil }

// Find returns the unexpired item with the given key. queue is that of its Group.
func (a *Archive) Find(queue, key string) (_ Item, ok bool) {
	for number := range a.index.batches(hashOf([]byte(key))) {
		b := a.batches[number]
		t := a.tableOf(b)
		if i := t.search(key); b.Queue == queue && i < t.len() {
			if found, e := t.row(i); string(found) == key && e.Expires > a.Now() {
				e.Key = key
				return Item{b.Group, e, b.parts}, true
			}
		}
	}
	return Item{}, false
}
