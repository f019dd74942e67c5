package history

import (
	"hash/maphash"
	"iter"
	"log/slog"
	"math"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Catalog finds the batch of a key. Building it takes time for each item, so a shard's next owner builds one before it
// takes over, and passes it to Archive.Open.
type Catalog struct {
	batches    map[uint32]*batch // by number; none is a tombstone
	lastNumber uint32
	index      index
}

// NewCatalog indexes the descriptors among the metadata entries of a ledger.
func NewCatalog(metadata iter.Seq2[string, []byte]) *Catalog {
	c := &Catalog{batches: make(map[uint32]*batch)}
	c.update(metadata, slog.New(slog.DiscardHandler)) // Archive.Open logs the same errors
	return c
}

// update makes c match the descriptors in metadata, and returns the tombstones among them. It decodes only those that have changed.
func (c *Catalog) update(metadata iter.Seq2[string, []byte], log *slog.Logger) (tombstones []*batch) {
	outdated := make(map[uint64]*batch, len(c.batches))
	for _, b := range c.batches {
		outdated[b.sum] = b
	}
	var added []descriptor
	var sums []uint64
	entries := 0
	for key, value := range metadata {
		if !strings.HasPrefix(key, KeyPrefix) {
			continue
		}
		if sum := maphash.Bytes(seed, value); outdated[sum] != nil {
			delete(outdated, sum)
		} else if d, err := decodeDescriptor(value); err != nil {
			log.Error("failed to read history descriptor", "key", key, "error", err)
		} else {
			added, sums, entries = append(added, d), append(sums, sum), entries+d.table.len()
		}
	}
	for _, b := range outdated {
		delete(c.batches, b.number)
	}
	if len(outdated) > 0 {
		c.index.removeFunc(func(s slot) bool { return c.batches[s.batch] == nil })
	}
	c.index.reserve(entries)
	for i := range added {
		b := newBatch(&added[i])
		b.sum = sums[i]
		c.add(b, added[i].table)
		if b.number == 0 {
			tombstones = append(tombstones, b)
		}
	}
	return tombstones
}

// add measures and indexes b, whose entries are those of t. The index must have room for them.
func (c *Catalog) add(b *batch, t table) {
	b.tableBytes, b.usage = len(t), wire.Usage{Memory: memoryPerBatch + int64(t.len())*memoryPerEntry}
	for _, p := range b.parts {
		b.usage.Storage += int64(p.size) + storagePerPart
	}
	if t.len() == 0 {
		return
	}
	c.lastNumber++
	b.number, b.bounds = c.lastNumber, bounds{firstStart: math.MaxInt64, lastStart: math.MinInt64, firstEnd: math.MaxInt64}
	for key, e := range t.rows() {
		c.index.add(slot{hashOf(key), b.number})
		b.firstStart, b.lastStart, b.lastExpiry = min(b.firstStart, e.Started), max(b.lastStart, e.Started), max(b.lastExpiry, e.Expires)
		if b.states |= 1 << e.State; e.position != noValue {
			b.firstEnd = min(b.firstEnd, e.Ended)
		}
	}
	c.batches[b.number] = b
}
