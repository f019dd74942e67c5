package history

import (
	"hash/maphash"
	"iter"
	"math/bits"
)

var seed = maphash.MakeSeed()

func hashOf(key []byte) uint32 { return uint32(maphash.Bytes(seed, key)) }

// index maps the hashes of keys to the numbers of their batches. A hash can have several batches, so the caller must compare
// the key. It is an open-addressing table, which needs half the memory of a map and is filled three times as fast at a failover.
type index struct {
	slots []slot // the length is 0 or a power of two
	used  int
}

// slot is empty if its batch is 0.
type slot struct{ hash, batch uint32 }

// memoryPerEntry estimates the bytes of an index per entry.
const memoryPerEntry = 20

func (x *index) home(hash uint32) int { return int(hash) & (len(x.slots) - 1) }

func (x *index) next(i int) int { return (i + 1) & (len(x.slots) - 1) }

// reserve resizes the table unless it has a suitable size for n more entries.
func (x *index) reserve(n int) {
	const minSlots = 64
	n += x.used
	if 4*n < 3*len(x.slots) && (6*n > len(x.slots) || len(x.slots) == minSlots) {
		return
	}
	old := x.slots
	x.slots, x.used = make([]slot, max(minSlots, 1<<bits.Len(uint(n+n/3+1)))), 0
	for _, s := range old {
		if s.batch != 0 {
			x.add(s)
		}
	}
}

// add inserts s, for which reserve must have made room.
func (x *index) add(s slot) {
	i := x.home(s.hash)
	for x.slots[i].batch != 0 {
		i = x.next(i)
	}
	x.slots[i] = s
	x.used++
}

// remove deletes s, which must exist, and moves later slots into the gap so that they are still found.
func (x *index) remove(s slot) {
	gap := x.home(s.hash)
	for x.slots[gap] != s {
		gap = x.next(gap)
	}
	mask := len(x.slots) - 1
	for i := x.next(gap); x.slots[i].batch != 0; i = x.next(i) {
		if (i-x.home(x.slots[i].hash))&mask >= (i-gap)&mask {
			x.slots[gap], gap = x.slots[i], i
		}
	}
	x.slots[gap] = slot{}
	x.used--
}

// removeFunc deletes the slots for which isRemoved returns true.
func (x *index) removeFunc(isRemoved func(slot) bool) {
	var removed []slot
	for _, s := range x.slots {
		if s.batch != 0 && isRemoved(s) {
			removed = append(removed, s)
		}
	}
	for _, s := range removed {
		x.remove(s)
	}
}

// batches iterates over the batches that have a key with the given hash.
func (x *index) batches(hash uint32) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		if x.used == 0 {
			return
		}
		for i := x.home(hash); x.slots[i].batch != 0; i = x.next(i) {
			if x.slots[i].hash == hash && !yield(x.slots[i].batch) {
				return
			}
		}
	}
}
