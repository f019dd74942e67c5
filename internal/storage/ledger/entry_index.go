package ledger

import (
	"iter"
	"maps"
	"math/bits"
	"slices"
)

// pageKeys is the number of consecutive keys per keyPage, which is the width of its bitmap.
const pageKeys = 64

// keyMap maps keys to values. The keys of a backlog are nearly consecutive, so grouping them into pages
// adds about one byte to each value. A Go map adds up to 50, and keeps them after the backlog has moved
// to another ledger. The zero value is empty.
type keyMap[V any] struct {
	pages map[Key]*keyPage[V] // by key / pageKeys; no page is empty
	size  int
}

// keyPage holds the values of pageKeys consecutive keys. Absent keys take no space.
type keyPage[V any] struct {
	present uint64 // bit key % pageKeys is set for each value
	values  []V    // in key order
}

// locate returns the bit of k in p.present, and the position that k has or would have in p.values.
func (p *keyPage[V]) locate(k Key) (bit uint64, position int) {
	bit = 1 << (k % pageKeys)
	return bit, bits.OnesCount64(p.present & (bit - 1))
}

// get returns the value of k, or the zero value.
func (x *keyMap[V]) get(k Key) (v V) {
	if p := x.pages[k/pageKeys]; p != nil {
		if bit, i := p.locate(k); p.present&bit != 0 {
			return p.values[i]
		}
	}
	return v
}

// set adds or replaces the value of k.
func (x *keyMap[V]) set(k Key, v V) {
	p := x.pages[k/pageKeys]
	if p == nil {
		if x.pages == nil {
			x.pages = map[Key]*keyPage[V]{}
		}
		p = new(keyPage[V])
		x.pages[k/pageKeys] = p
	}
	bit, i := p.locate(k)
	if p.present&bit != 0 {
		p.values[i] = v
		return
	}
	p.present |= bit
	p.values = slices.Insert(p.values, i, v)
	x.size++
}

// remove removes the value of k, if there is one.
func (x *keyMap[V]) remove(k Key) {
	p := x.pages[k/pageKeys]
	if p == nil {
		return
	}
	bit, i := p.locate(k)
	if p.present&bit == 0 {
		return
	}
	p.present &^= bit
	p.values = slices.Delete(p.values, i, i+1)
	x.size--
	switch {
	case p.present == 0:
		delete(x.pages, k/pageKeys)
	case len(p.values) <= cap(p.values)/4: // a few long-lived values must not retain a full page
		p.values = slices.Clone(p.values)
	}
}

// entryIndex maps keys to live entries. It must not be modified during an iteration.
type entryIndex struct{ keyMap[*Entry] }

// put adds e, or replaces the entry that has the same key.
func (x *entryIndex) put(e *Entry) { x.set(e.Key, e) }

// all iterates over the entries in no particular order.
func (x *entryIndex) all() iter.Seq[*Entry] { return x.entriesOf(maps.Keys(x.pages)) }

// inOrder iterates over the entries in key order.
func (x *entryIndex) inOrder() iter.Seq[*Entry] {
	return x.entriesOf(slices.Values(slices.Sorted(maps.Keys(x.pages))))
}

func (x *entryIndex) entriesOf(pageNumbers iter.Seq[Key]) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		for n := range pageNumbers {
			for _, e := range x.pages[n].values {
				if !yield(e) {
					return
				}
			}
		}
	}
}
