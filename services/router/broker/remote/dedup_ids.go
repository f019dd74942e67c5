package remote

import (
	"hash/maphash"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	// maxDedupIDs is the number of IDs that a shard remembers for one broker. It equals the limit of a ledger.
	maxDedupIDs = 1_000_000
	// dedupShare makes a user's limit 7/8 of the IDs that the other users leave, as in a ledger.
	dedupShare = 7
)

// dedupIDs holds the entries of the deduplication IDs of the last protocol.DedupWindow. It forgets none sooner, so a
// publisher must call checkRoom.
type dedupIDs struct {
	entries map[dedupKey]*dedupEntry
	order   []heldID // oldest first; an ID that was put again appears twice
	byOwner map[uint32]int
}

// dedupKey is the result of idKey.
type dedupKey [2]uint64

type heldID struct {
	key   dedupKey
	entry *dedupEntry
	owner uint32 // see message.Message.Account
}

var dedupSeeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// idKey returns a 128-bit hash of p's destination and ID, so that the size of an entry does not depend on them.
func idKey(p *broker.Publish) dedupKey {
	name := [...]string{p.Queue, p.Topic, p.Dedup}
	return dedupKey{maphash.Comparable(dedupSeeds[0], name), maphash.Comparable(dedupSeeds[1], name)}
}

func (d *dedupIDs) put(key dedupKey, e *dedupEntry, owner uint32) {
	if d.entries == nil {
		d.entries, d.byOwner = make(map[dedupKey]*dedupEntry), make(map[uint32]int)
	}
	d.entries[key] = e
	d.order = append(d.order, heldID{key, e, owner})
	d.byOwner[owner]++
}

// checkRoom returns ledger.ErrDedupFull if owner may add no ID. The owner 0 has no share.
func (d *dedupIDs) checkRoom(owner uint32) error {
	free := maxDedupIDs - len(d.order)
	if free <= 0 || owner != 0 && d.byOwner[owner] >= dedupShare*free {
		return ledger.ErrDedupFull
	}
	return nil
}

// expire forgets the IDs that are older than the window. One whose duplicates still wait for its result moves to the
// end of the order instead.
func (d *dedupIDs) expire() {
	for n := len(d.order); n > 0 && time.Since(d.order[0].entry.at) > protocol.DedupWindow; n-- {
		oldest := d.order[0]
		d.order[0], d.order = heldID{}, d.order[1:]
		if len(oldest.entry.waiters) > 0 {
			d.order = append(d.order, oldest)
			continue
		}
		if d.entries[oldest.key] == oldest.entry {
			delete(d.entries, oldest.key)
		}
		d.byOwner[oldest.owner]--
		if d.byOwner[oldest.owner] == 0 {
			delete(d.byOwner, oldest.owner)
		}
		if len(d.order) == 0 {
			*d = dedupIDs{} // a map does not shrink
		}
	}
}
