package dlq

import (
	"cmp"
	"hash/maphash"
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// minBuckets is the size of an empty idTable.
const minBuckets = 64

// idSeed is random, because publishers can choose message ids.
var idSeed = maphash.MakeSeed()

// idTable indexes the dead letters in a shard's ledger by message id, including the removed ones that have not
// left the ledger yet. It chains them through deadLetter.next, which takes a third of the memory of a Go map.
type idTable struct {
	buckets []*deadLetter // never empty
	size    int
}

func newIDTable() idTable { return idTable{buckets: make([]*deadLetter, minBuckets)} }

func (t *idTable) bucket(id protocol.MessageID) **deadLetter {
	return &t.buckets[maphash.Comparable(idSeed, id)%uint64(len(t.buckets))]
}

func (t *idTable) add(l *deadLetter) {
	t.link(l)
	t.size++
	if t.size > 2*len(t.buckets) {
		t.resize()
	}
}

func (t *idTable) link(l *deadLetter) {
	first := t.bucket(l.entry.ID)
	l.next, *first = *first, l
}

// remove removes l, which must be in the table.
func (t *idTable) remove(l *deadLetter) {
	at := t.bucket(l.entry.ID)
	for *at != l {
		at = &(*at).next
	}
	*at, l.next = l.next, nil
	t.size--
	if len(t.buckets) > 4*t.size+minBuckets {
		t.resize()
	}
}

func (t *idTable) resize() {
	old := t.buckets
	t.buckets = make([]*deadLetter, max(t.size, minBuckets))
	for _, l := range old {
		for l != nil {
			next := l.next
			t.link(l)
			l = next
		}
	}
}

// all iterates over the dead letters of a message in no particular order, including the removed ones.
func (t *idTable) all(id protocol.MessageID) iter.Seq[*deadLetter] {
	return func(yield func(*deadLetter) bool) {
		for l := *t.bucket(id); l != nil; l = l.next {
			if l.entry.ID == id && !yield(l) {
				return
			}
		}
	}
}

// PrepareFind implements shardhost.Finder.
func (*idTable) PrepareFind(string) bool { return true }

// Find implements shardhost.Finder.
func (t *idTable) Find(queue string, id protocol.MessageID) (found []*ledger.Entry) {
	for l := range t.all(id) {
		if l.entry.Queue.Name == queue {
			found = append(found, l.entry)
		}
	}
	slices.SortFunc(found, func(a, b *ledger.Entry) int { return cmp.Compare(a.Key, b.Key) })
	return found
}
