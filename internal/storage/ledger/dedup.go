package ledger

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// DedupKey identifies a publish by a deduplication ID (NewDedupKey) or by a publish slot (NewSlotKey).
type DedupKey struct {
	name   dedupName
	number uint64 // of the message in its slot; 0 for a deduplication ID
}

// dedupName identifies a deduplication ID or a publish slot. A ledger keeps one receipt per name.
type dedupName [16]byte

// publisher returns the message.PublisherHash in the name of a slot.
func (n dedupName) publisher() uint32 { return binary.LittleEndian.Uint32(n[:]) }

// NewSlotKey returns the key of the message that occupies a publish slot. It replaces the key of the slot's previous
// message, so the number of keys does not depend on the publish rate. Each publisher has its own slots.
func NewSlotKey(publisher string, slot clientwire.PublishSlot) DedupKey {
	k := DedupKey{number: slot.Number}
	binary.LittleEndian.PutUint32(k.name[:], message.PublisherHash(publisher))
	binary.LittleEndian.PutUint64(k.name[4:], slot.Session)
	binary.LittleEndian.PutUint32(k.name[12:], slot.Index)
	return k
}

// IsSlot reports whether k identifies a message in a publish slot. It returns false for the zero DedupKey.
func (k DedupKey) IsSlot() bool { return k.number != 0 }

// Slot returns the name of k's publish slot, and the number of the message in it.
func (k DedupKey) Slot() (name [16]byte, number uint64) { return k.name, k.number }

// NewDedupKey hashes a queue or topic name and a deduplication ID. The hash is collision resistant,
// because a collision would drop a publish.
func NewDedupKey(queue, id string) DedupKey {
	b := make([]byte, 0, 256)
	b = append(b, queue...)
	b = append(b, 0)
	b = append(b, id...)
	sum := sha256.Sum256(b)
	return DedupKey{name: dedupName(sum[:16])}
}

const (
	// dedupBucket is the granularity at which deduplication keys expire.
	dedupBucket = int64(10 * time.Second)
	dedupWindow = int64(protocol.DedupWindow)
	// maxDedup is the maximum number of deduplication IDs per ledger.
	maxDedup = 1_000_000
	// maxSlots is the maximum number of publish slots per ledger.
	maxSlots = 1_000_000
)

// dedupIndex holds the deduplication keys of the last protocol.DedupWindow, bucketed by commit
// time.
type dedupIndex struct {
	seen    map[dedupName]dedupState
	buckets []dedupBucketKeys // oldest first
	byOwner keyCounts         // the sums over buckets
}

// keyCounts holds numbers of keys by owner (see accounts).
type keyCounts map[uint32]int

func (c keyCounts) add(owner uint32, n int) {
	if owner == 0 {
		return
	}
	c[owner] += n
	if c[owner] == 0 {
		delete(c, owner)
	}
}

// dedupGroup holds what the keys in one log record have in common.
type dedupGroup struct {
	bucket int64 // bucket start in Unix nanoseconds
	owner  uint32
}

func (g dedupGroup) record(entries []dedupEntry) record {
	return record{kind: kindDedup, number: uint64(g.bucket), owner: g.owner, dedupEntries: entries}
}

type dedupState struct {
	dedupGroup
	id     protocol.MessageID
	seq    uint64
	number uint64 // see DedupKey
	at     *frame
}

// isFreed reports whether the key was passed to Ledger.FreeDedupKey.
func (s dedupState) isFreed() bool { return s.seq == 0 && s.id == protocol.MessageID{} }

func (s dedupState) entry(name dedupName) dedupEntry {
	return dedupEntry{DedupKey{name, s.number}, s.id, s.seq}
}

type dedupBucketKeys struct {
	start int64
	names []dedupName // includes slots that have moved to a later bucket, unlike the counts

	ids, slots       int
	slotsByPublisher map[uint32]int
	byOwner          keyCounts
}

// addToCounts adds n to the counts that include k.
func (d *dedupIndex) addToCounts(k DedupKey, g dedupGroup, n int) {
	b := d.bucket(g.bucket)
	b.byOwner.add(g.owner, n)
	d.byOwner.add(g.owner, n)
	if k.IsSlot() {
		b.slots += n
		b.slotsByPublisher[k.name.publisher()] += n
	} else {
		b.ids += n
	}
}

func bucketOf(t int64) int64 { return t - t%dedupBucket }

func expired(bucket, now int64) bool { return bucket+dedupBucket+dedupWindow <= now }

// find looks up a key and reports whether it is present and unexpired at now. The caller's publish
// is committed at now or later, so a key that has expired at now is also expired at that commit.
func (d *dedupIndex) find(h dedupName, now int64) (dedupState, bool) {
	s, ok := d.seen[h]
	return s, ok && !expired(s.bucket, now)
}

// count returns the numbers of deduplication IDs and of slots that are unexpired at now.
func (d *dedupIndex) count(now int64) (ids, slots int) {
	for i := range d.buckets {
		if b := &d.buckets[i]; !expired(b.start, now) {
			ids, slots = ids+b.ids, slots+b.slots
		}
	}
	return ids, slots
}

// size returns the number of keys that are unexpired at now.
func (d *dedupIndex) size(now int64) int64 {
	ids, slots := d.count(now)
	return int64(ids + slots)
}

// slotsOf returns the number of a publisher's slots that are unexpired at now.
func (d *dedupIndex) slotsOf(publisher uint32, now int64) (n int) {
	for i := range d.buckets {
		if b := &d.buckets[i]; !expired(b.start, now) {
			n += b.slotsByPublisher[publisher]
		}
	}
	return n
}

// keysOf returns the number of an owner's keys that are unexpired at now.
func (d *dedupIndex) keysOf(owner uint32, now int64) int {
	n := d.byOwner[owner]
	for i := 0; i < len(d.buckets) && expired(d.buckets[i].start, now); i++ {
		n -= d.buckets[i].byOwner[owner]
	}
	return n
}

// put adds a key and pins at, the frame (log message) that stores the key, so that the frame is not
// truncated. If its name exists, as after compaction or in a reused slot, the previous frame is unpinned.
func (d *dedupIndex) put(e dedupEntry, g dedupGroup, at *frame) {
	if d.seen == nil {
		d.seen, d.byOwner = make(map[dedupName]dedupState), keyCounts{}
	}
	name := e.key.name
	old, known := d.seen[name]
	old.at.unpin()
	at.pins++
	d.seen[name] = dedupState{id: e.id, seq: e.seq, number: e.key.number, dedupGroup: g, at: at}
	if known {
		oldKey := DedupKey{name, old.number}
		if old.dedupGroup == g && oldKey.IsSlot() == e.key.IsSlot() {
			return
		}
		d.addToCounts(oldKey, old.dedupGroup, -1)
	}
	b := d.bucket(g.bucket)
	b.names = append(b.names, name)
	d.addToCounts(e.key, g, 1)
}

// bucket returns the bucket for start and creates it if needed. It is almost always the last one.
func (d *dedupIndex) bucket(start int64) *dedupBucketKeys {
	i := len(d.buckets)
	for i > 0 && d.buckets[i-1].start > start {
		i--
	}
	if i > 0 && d.buckets[i-1].start == start {
		return &d.buckets[i-1]
	}
	d.buckets = slices.Insert(d.buckets, i, dedupBucketKeys{start: start, slotsByPublisher: map[uint32]int{}, byOwner: keyCounts{}})
	return &d.buckets[i]
}

// expire deletes the keys that are older than the window at time now.
func (d *dedupIndex) expire(now int64) {
	for len(d.buckets) > 0 && expired(d.buckets[0].start, now) {
		for _, h := range d.buckets[0].names {
			if s := d.seen[h]; s.bucket == d.buckets[0].start && s.at != nil {
				s.at.unpin()
				delete(d.seen, h)
			}
		}
		for owner, n := range d.buckets[0].byOwner {
			d.byOwner.add(owner, -n)
		}
		d.buckets[0] = dedupBucketKeys{}
		d.buckets = d.buckets[1:]
	}
}
