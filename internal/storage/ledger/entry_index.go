package ledger

import (
	"iter"
	"maps"
	"math/bits"
	"slices"
)

// pageKeys is the number of consecutive keys per indexPage, which is the width of its bitmap.
const pageKeys = 64

// entryIndex maps keys to live entries. The keys of a backlog are nearly consecutive, so grouping
// them into pages takes about 9 bytes per entry, where a map[Key]*Entry takes up to 40. The index
// must not be modified during an iteration.
type entryIndex struct {
	pages map[Key]*indexPage // by key / pageKeys; no page is empty
}

// indexPage holds the entries of pageKeys consecutive keys. Absent keys take no space.
type indexPage struct {
	present uint64   // bit key % pageKeys is set for each entry
	entries []*Entry // in key order
}

func newEntryIndex() entryIndex { return entryIndex{pages: map[Key]*indexPage{}} }

// locate returns the bit of k in p.present, and the position that k has or would have in p.entries.
func (p *indexPage) locate(k Key) (bit uint64, position int) {
	bit = 1 << (k % pageKeys)
	return bit, bits.OnesCount64(p.present & (bit - 1))
}

// get returns the entry with key k, or nil.
func (x entryIndex) get(k Key) *Entry {
	if p := x.pages[k/pageKeys]; p != nil {
		if bit, i := p.locate(k); p.present&bit != 0 {
			return p.entries[i]
		}
	}
	return nil
}

// put adds e, or replaces the entry that has the same key.
func (x entryIndex) put(e *Entry) {
	p := x.pages[e.Key/pageKeys]
	if p == nil {
		p = new(indexPage)
		x.pages[e.Key/pageKeys] = p
	}
	bit, i := p.locate(e.Key)
	if p.present&bit != 0 {
		p.entries[i] = e
		return
	}
	p.present |= bit
	p.entries = slices.Insert(p.entries, i, e)
}

// remove removes the entry with key k, if there is one.
func (x entryIndex) remove(k Key) {
	p := x.pages[k/pageKeys]
	if p == nil {
		return
	}
	bit, i := p.locate(k)
	if p.present&bit == 0 {
		return
	}
	p.present &^= bit
	p.entries = slices.Delete(p.entries, i, i+1)
	switch {
	case p.present == 0:
		delete(x.pages, k/pageKeys)
	case len(p.entries) <= cap(p.entries)/4: // a few long-lived entries must not retain a full page
		p.entries = slices.Clone(p.entries)
	}
}

// all iterates over the entries in no particular order.
func (x entryIndex) all() iter.Seq[*Entry] { return x.entriesOf(maps.Keys(x.pages)) }

// inOrder iterates over the entries in key order.
func (x entryIndex) inOrder() iter.Seq[*Entry] {
	return x.entriesOf(slices.Values(slices.Sorted(maps.Keys(x.pages))))
}

func (x entryIndex) entriesOf(pageNumbers iter.Seq[Key]) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		for n := range pageNumbers {
			for _, e := range x.pages[n].entries {
				if !yield(e) {
					return
				}
			}
		}
	}
}
