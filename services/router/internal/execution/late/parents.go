package late

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// maxParents is the number of acknowledgments whose joins a shard remembers, at 16 bytes each.
const maxParents = 8192

// parents remembers the joins of the members that were acknowledged last. Every such acknowledgment adds one, and only a late
// follow-up reads them, so they form a ring without an index.
type parents struct {
	ring []parent
	next int // the oldest element, once the ring is full
}

type parent struct {
	key  ledger.Key
	join uint64
}

func (ps *parents) add(key ledger.Key, join uint64) {
	if len(ps.ring) < maxParents {
		ps.ring = append(ps.ring, parent{key, join})
		return
	}
	ps.ring[ps.next], ps.next = parent{key, join}, (ps.next+1)%maxParents
}

// joinOf returns the join of an acknowledged message, or 0 if it had none or is forgotten.
func (ps *parents) joinOf(key ledger.Key) uint64 {
	if i := slices.IndexFunc(ps.ring, func(p parent) bool { return p.key == key }); i >= 0 {
		return ps.ring[i].join
	}
	return 0
}
