package remote

import (
	"hash/maphash"
	"math"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// expiringMap is a pair of maps that are rotated on insertion. An entry survives the first rotation
// and is dropped by the second, so it is kept for at least the TTL unless a map fills up.
type expiringMap[K comparable, V any] struct {
	current, previous map[K]V
	since             time.Time
}

// maxMapEntries limits the size of each map in an expiringMap.
const maxMapEntries = 1 << 17

func (g *expiringMap[K, V]) put(k K, v V, ttl time.Duration) {
	if g.current == nil || len(g.current) >= maxMapEntries || time.Since(g.since) >= ttl {
		g.previous, g.current, g.since = g.current, make(map[K]V), time.Now()
	}
	g.current[k] = v
}

func (g *expiringMap[K, V]) get(k K) (V, bool) {
	if v, ok := g.current[k]; ok {
		return v, true
	}
	v, ok := g.previous[k]
	return v, ok
}

func (g *expiringMap[K, V]) remove(k K) {
	delete(g.current, k)
	delete(g.previous, k)
}

// settledCache remembers recently settled messages, so that their redeliveries can be recognized.
// Each copy of a message (a retry writes a new one) has its own entry.
type settledCache struct {
	requeueTimeout time.Duration

	all expiringMap[copyKey, struct{}]
	// requeued holds the copies that were settled after the broker had requeued them. Only maxMapEntries
	// limits it, because the redelivery waits for as long as the queue is paused or has no worker.
	requeued expiringMap[copyKey, struct{}]
}

// copyKey is a pointer-free form of CopyID, so that the garbage collector need not scan the cache.
type copyKey struct {
	queue            uint64
	id               protocol.MessageID
	published        int64
	generation, copy uint32
}

var queueSeed = maphash.MakeSeed()

// settledTTL is how long a redelivery is expected, unless driver.Info.RequeueTimeout is longer.
const settledTTL = time.Minute

// Add records a settled copy.
func (m *settledCache) Add(i driver.CopyID) {
	m.all.put(keyOf(i), struct{}{}, max(settledTTL, m.requeueTimeout))
}

// AddRequeued records a settled copy that the broker has requeued, and keeps it until Redelivered.
func (m *settledCache) AddRequeued(i driver.CopyID) {
	m.requeued.put(keyOf(i), struct{}{}, math.MaxInt64)
}

// Redelivered lets a copy that AddRequeued recorded expire like any other. It ignores other copies.
func (m *settledCache) Redelivered(i driver.CopyID) {
	if _, has := m.requeued.get(keyOf(i)); has {
		m.requeued.remove(keyOf(i))
		m.Add(i)
	}
}

// Has reports whether the copy was settled recently, or is settled and awaits its redelivery.
func (m *settledCache) Has(i driver.CopyID) bool {
	key := keyOf(i)
	_, recent := m.all.get(key)
	_, requeued := m.requeued.get(key)
	return recent || requeued
}

func keyOf(i driver.CopyID) copyKey {
	return copyKey{maphash.String(queueSeed, i.Queue), i.ID, i.Published, i.Generation, i.Copy}
}

// dedupCache holds the results of recent publishes by deduplication ID or publish slot. A slot keeps only its latest
// message, so a high publish rate evicts neither slots nor IDs.
type dedupCache struct {
	ids   dedupIDs
	slots expiringMap[[16]byte, *dedupEntry]
}

// dedupEntry holds the result of a deduplicated publish, and the duplicates waiting for that result.
type dedupEntry struct {
	number      uint64 // of the message in its slot; 0 for a deduplication ID
	at          time.Time
	receipt     broker.Receipt
	stored      bool
	rejected    bool // the message was not stored, so only number still applies
	waiters     []any
	retryable   bool // the result is unknown, so the next duplicate is written, with the message ID in the field unconfirmed
	unconfirmed unconfirmedPublish
}

// unconfirmedPublish identifies a message that may have been stored. The zero value means none.
type unconfirmedPublish struct {
	id        protocol.MessageID
	published int64
}

var errAbandoned = protocol.Errorf(protocol.CodeTimeout, "the message may or may not have been stored; its publish slot now holds a later message")

// get returns the entry of p's slot or ID, or nil, and the number that p's own entry has.
func (d *dedupCache) get(p *broker.Publish) (e *dedupEntry, number uint64) {
	if name, number := p.Slot.Slot(); p.Slot.IsSlot() {
		e, _ = d.slots.get(name)
		return e, number
	}
	return d.ids.entries[idKey(p)], 0
}

// add records p as an original.
func (d *dedupCache) add(p *broker.Publish) {
	if name, number := p.Slot.Slot(); p.Slot.IsSlot() {
		d.slots.put(name, &dedupEntry{number: number, at: time.Now()}, protocol.DedupWindow)
	} else {
		d.ids.put(idKey(p), &dedupEntry{at: time.Now()}, p.Message.Account())
	}
}

// CheckRoom returns LIMIT_EXCEEDED if p has a new deduplication ID that cannot be remembered for the whole window.
func (d *dedupCache) CheckRoom(p *broker.Publish) error {
	d.ids.expire()
	if p.Slot.IsSlot() || !p.IsDeduplicated() {
		return nil
	}
	if err := d.ids.checkRoom(p.Message.Account()); err != nil && !d.IsDuplicate(p) {
		return err
	}
	return nil
}

// find returns the entry of p or of the publish that p repeats, or nil.
func (d *dedupCache) find(p *broker.Publish) *dedupEntry {
	if !p.IsDeduplicated() {
		return nil
	}
	if first, number := d.get(p); first != nil && first.number == number && !first.rejected {
		return first
	}
	return nil
}

func (e *dedupEntry) isRecent() bool { return e != nil && time.Since(e.at) <= protocol.DedupWindow }

func (e *dedupEntry) rejectWaiters(err error, shard broker.Shard) {
	for _, tag := range e.waiters {
		shard.Rejected(tag, err)
	}
	e.waiters = nil
}

// Deduplicate reports whether p must not be written, and if so arranges for it to receive a result. That is the original's
// result if p is a duplicate, and an error if a later message has taken p's slot. Otherwise it records p as the original.
func (d *dedupCache) Deduplicate(p *broker.Publish, shard broker.Shard) bool {
	if !p.IsDeduplicated() {
		return false
	}
	first, number := d.get(p)
	tag := p.Tag
	switch {
	case !first.isRecent() || first.number < number || first.number == number && first.rejected:
		d.add(p)
		if first != nil && len(first.waiters) > 0 {
			shard.Post(func() { first.rejectWaiters(errAbandoned, shard) })
		}
		return false
	case first.number > number:
		shard.Post(func() { shard.Rejected(tag, errAbandoned) })
	case first.retryable:
		first.retryable = false
		return false
	case first.stored:
		shard.Post(func() { shard.Stored(tag, first.receipt) })
	default:
		first.waiters = append(first.waiters, tag)
	}
	return true
}

// MarkUnconfirmed records that the result of p is unknown. The next publish with the same
// deduplication ID reuses p's message ID, so that a second copy is detected on delivery.
func (d *dedupCache) MarkUnconfirmed(p *broker.Publish) {
	if first := d.find(p); first != nil {
		first.unconfirmed = unconfirmedPublish{p.Message.ID, p.Message.PublishedAt}
	}
}

// ReuseID gives p the message ID and publish time of an unconfirmed publish with the same
// deduplication ID.
func (d *dedupCache) ReuseID(p *broker.Publish) {
	if first := d.find(p); first.isRecent() && first.retryable {
		p.Message.ID, p.Message.PublishedAt = first.unconfirmed.id, first.unconfirmed.published
	}
}

// IsDuplicate reports whether p repeats an earlier publish.
func (d *dedupCache) IsDuplicate(p *broker.Publish) bool { return d.find(p).isRecent() }

// IsConfirmed reports whether p repeats a publish that the broker has confirmed.
func (d *dedupCache) IsConfirmed(p *broker.Publish) bool {
	first := d.find(p)
	return first.isRecent() && first.stored
}

// Stored records the receipt of p and passes it to the waiting duplicates.
func (d *dedupCache) Stored(p *broker.Publish, r broker.Receipt, shard broker.Shard) {
	first := d.find(p)
	if first == nil {
		return
	}
	r.Duplicate = true
	first.receipt, first.stored = r, true
	for _, tag := range first.waiters {
		shard.Stored(tag, r)
	}
	first.waiters = nil
}

// Rejected fails the duplicates waiting for p and lets the next publish with its ID proceed.
func (d *dedupCache) Rejected(p *broker.Publish, err error, shard broker.Shard) {
	first := d.find(p)
	if first == nil {
		return
	}
	first.retryable = first.unconfirmed != (unconfirmedPublish{})
	first.rejected = !first.retryable
	first.rejectWaiters(err, shard)
}

// Repeat arranges for p to receive the result of the publish that it repeats, and never lets it be written.
func (d *dedupCache) Repeat(p *broker.Publish, shard broker.Shard) error {
	if first := d.find(p); first != nil && first.retryable {
		return protocol.Errorf(protocol.CodeTimeout, "an earlier attempt may or may not have stored the message, and it cannot be repeated: %s", protocol.AsError(p.Refusal).Message)
	}
	if !d.IsDuplicate(p) || !d.Deduplicate(p, shard) {
		return p.Refusal
	}
	return nil
}
