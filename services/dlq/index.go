package dlq

import (
	"bytes"
	"cmp"
	"slices"
	"sort"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// deadLetter is an index item. Its size is part of the memory of each dead letter. The entry's ID and key never change,
// so any goroutine may read them.
type deadLetter struct {
	entry    *ledger.Entry
	failedAt int64 // time of the last failure, in Unix nanoseconds; a redrive resets the entry's copy
	cause    triage.CauseID
	next     *deadLetter // see idTable
}

// tagRemoved is the OwnerTag of an entry that was redriven, discarded or replaced by an edit.
const tagRemoved = 1

func (l *deadLetter) isRemoved() bool { return l.entry.OwnerTag == tagRemoved }

// hasCause reports whether l is not removed and has the given cause. The cause 0 stands for any.
func (l *deadLetter) hasCause(cause triage.CauseID) bool {
	return (cause == 0 || l.cause == cause) && !l.isRemoved()
}

func compareDeadLetters(a, b *deadLetter) int {
	if a.failedAt != b.failedAt {
		return cmp.Compare(a.failedAt, b.failedAt)
	}
	return cmp.Or(bytes.Compare(a.entry.ID[:], b.entry.ID[:]), cmp.Compare(a.entry.Key, b.entry.Key))
}

func (l *deadLetter) sortKey() sortKey {
	return sortKey{Key: l.entry.Key, FailedAt: l.failedAt, ID: l.entry.ID}
}

// index is a list of dead letters sorted by failure time. Removed items stay in the slice until
// they exceed half of it or a caller needs exact positions. The first and last items are never
// removed ones.
type index struct {
	items   []*deadLetter
	removed int
}

// add inserts l in sorted order, which is almost always at the end.
func (o *index) add(l *deadLetter) {
	last := len(o.items) - 1
	if last < 0 || compareDeadLetters(o.items[last], l) <= 0 {
		o.items = append(o.items, l)
		return
	}
	place, _ := slices.BinarySearchFunc(o.items, l, compareDeadLetters)
	o.items = slices.Insert(o.items, place, l)
}

// markRemoved records that one item was removed, and compacts the index if necessary.
func (o *index) markRemoved() {
	o.removed++
	for len(o.items) > 0 && o.items[0].isRemoved() {
		o.items[0] = nil
		o.items, o.removed = o.items[1:], o.removed-1
	}
	for last := len(o.items) - 1; last >= 0 && o.items[last].isRemoved(); last-- {
		o.items[last] = nil
		o.items, o.removed = o.items[:last], o.removed-1
	}
	if len(o.items) == 0 {
		o.items = nil
	}
	if 2*o.removed > len(o.items) {
		o.compact()
	}
}

// compact deletes removed items from the slice.
func (o *index) compact() {
	if o.removed == 0 {
		return
	}
	o.items = slices.DeleteFunc(o.items, (*deadLetter).isRemoved)
	o.removed = 0
	if cap(o.items) > 4*len(o.items)+1024 {
		o.items = slices.Clone(o.items)
	}
}

// total returns the number of items that have not been removed.
func (o *index) total() int { return len(o.items) - o.removed }

// between returns the items that failed in the range [since, until), including removed ones.
func (o *index) between(since, until int64) []*deadLetter {
	items := o.items[:sort.Search(len(o.items), func(i int) bool { return o.items[i].failedAt >= until })]
	return items[sort.Search(len(items), func(i int) bool { return items[i].failedAt >= since }):]
}

// summarize returns the number of dead letters that failed in the range [since, until), and the
// oldest and newest of them.
func (o *index) summarize(since, until int64) (n int, oldest, newest *deadLetter) {
	items := o.between(since, until)
	if len(items) < len(o.items) {
		o.compact()
		items = o.between(since, until)
	}
	if len(items) == 0 {
		return 0, nil, nil
	}
	return len(items) - o.removed, items[0], items[len(items)-1]
}
