package filestore

import (
	"cmp"
	"slices"
)

// span is an inclusive range of sequences.
type span struct{ first, last uint64 }

// spans is a set of sequences.
type spans []span

// add appends a range, or extends the last one.
func (s spans) add(first, last uint64) spans {
	if len(s) > 0 && s.last()+1 == first {
		s[len(s)-1].last = last
		return s
	}
	return append(s, span{first, last})
}

// first returns the sequence that was added first, or 0.
func (s spans) first() uint64 {
	if len(s) == 0 {
		return 0
	}
	return s[0].first
}

// last returns the sequence that was added last, or 0.
func (s spans) last() uint64 {
	if len(s) == 0 {
		return 0
	}
	return s[len(s)-1].last
}

// missing returns the lowest sequence from first to last that is not in s, and the number of such sequences.
func (s spans) missing(first, last uint64) (lowest, count uint64) {
	sorted := append(slices.Clone(s), span{last + 1, last + 1})
	slices.SortFunc(sorted, func(a, b span) int { return cmp.Compare(a.first, b.first) })
	next := max(first, 1)
	for _, r := range sorted {
		if next <= last && r.first > next {
			lowest, count = cmp.Or(lowest, next), count+r.first-next
		}
		next = max(next, r.last+1)
	}
	return lowest, count
}

// contains reports whether s, which must be in ascending order, has seq.
func (s spans) contains(seq uint64) bool {
	i, _ := slices.BinarySearchFunc(s, seq, func(r span, seq uint64) int { return cmp.Compare(r.last, seq) })
	return i < len(s) && s[i].first <= seq
}
