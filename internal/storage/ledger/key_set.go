package ledger

import (
	"math/bits"
	"slices"
)

// wordKeys is the number of consecutive keys per keyWord. The other bits of a word suffice for 2^52 keys.
const wordKeys = 16

// keyWord holds key / wordKeys in its upper bits, and a bitmap of the present keys in the lower wordKeys bits.
type keyWord uint64

func (w keyWord) base() Key { return Key(w>>wordKeys) * wordKeys }

func (w keyWord) present() uint16 { return uint16(w) }

func (w keyWord) isEmpty() bool { return w.present() == 0 }

// keySet holds the keys of one queue's entries in order. It takes half a byte per key if the keys are consecutive, and
// 8 bytes if many queues alternate.
type keySet struct {
	words []keyWord // sorted
	empty int       // words without a key, which stay until they are half of all
}

// search returns the position that the word of k has or would have, and reports whether it exists.
func (s *keySet) search(k Key) (int, bool) {
	base := k - k%wordKeys
	switch n := len(s.words); { // new entries have the highest keys
	case n == 0 || s.words[n-1].base() < base:
		return n, false
	case s.words[n-1].base() == base:
		return n - 1, true
	}
	i, _ := slices.BinarySearch(s.words, emptyWord(k))
	return i, s.words[i].base() == base
}

func emptyWord(k Key) keyWord { return keyWord(k/wordKeys) << wordKeys }

func (s *keySet) add(k Key) {
	i, found := s.search(k)
	if !found {
		s.words = slices.Insert(s.words, i, emptyWord(k))
	} else if s.words[i].isEmpty() {
		s.empty--
	}
	s.words[i] |= 1 << (k % wordKeys)
}

// remove removes k, which must be in the set.
func (s *keySet) remove(k Key) {
	const spareWords = 16
	i, _ := s.search(k)
	s.words[i] &^= 1 << (k % wordKeys)
	if s.words[i].isEmpty() {
		s.empty++
	}
	if 2*s.empty <= len(s.words) {
		return
	}
	s.words, s.empty = slices.DeleteFunc(s.words, keyWord.isEmpty), 0
	if cap(s.words) > 4*len(s.words)+spareWords {
		s.words = append([]keyWord(nil), s.words...)
	}
}

// next returns the lowest key above after, or 0.
func (s *keySet) next(after Key) Key {
	from := after + 1
	i, _ := s.search(from)
	for _, w := range s.words[i:] {
		first := max(from, w.base())
		if rest := w.present() >> (first - w.base()); rest != 0 {
			return first + Key(bits.TrailingZeros16(rest))
		}
	}
	return 0
}
