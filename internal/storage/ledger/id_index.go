package ledger

import (
	"math"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxUnindexed is the length up to which a queue is searched without an idIndex.
	maxUnindexed = 64
	// idIndexStep is the number of entries that one call of PrepareFind indexes.
	idIndexStep = 4096
)

// idIndex maps message IDs to the entries of one queue. It is nil until the first lookup, because it slows down every
// publish and adds about 40 bytes to each entry.
//
// It holds keys and not pointers, because the garbage collector is very slow to follow millions of pointers in hash order.
type idIndex struct {
	first      map[protocol.MessageID]Key
	duplicates map[protocol.MessageID][]Key // the other entries, if a message was stored more than once
	upTo       Key                          // entries with higher keys are not indexed yet
}

func (x *idIndex) add(e *Entry) {
	switch {
	case x == nil || e.Key > x.upTo:
	case x.first[e.ID] == 0:
		x.first[e.ID] = e.Key
	default:
		x.duplicates[e.ID] = append(x.duplicates[e.ID], e.Key)
	}
}

func (x *idIndex) remove(e *Entry) {
	if x == nil || e.Key > x.upTo {
		return
	}
	others := x.duplicates[e.ID]
	if len(others) == 0 {
		delete(x.first, e.ID)
		return
	}
	if x.first[e.ID] == e.Key {
		x.first[e.ID], others = others[0], others[1:]
	} else {
		others = slices.DeleteFunc(others, func(other Key) bool { return other == e.Key })
	}
	if x.duplicates[e.ID] = others; len(others) == 0 {
		delete(x.duplicates, e.ID)
	}
}

// PrepareFind indexes a bounded number of a queue's entries, and reports whether Find has none left to index.
func (l *Ledger) PrepareFind(queue string) (isReady bool) {
	q := l.queues[queue]
	switch {
	case q == nil, q.Live <= maxUnindexed, q.byID != nil && q.byID.upTo == math.MaxUint64:
		return true
	case q.byID == nil:
		q.byID = &idIndex{first: map[protocol.MessageID]Key{}, duplicates: map[protocol.MessageID][]Key{}}
	}
	room := idIndexStep
	for e := range l.EntriesOf(queue, q.byID.upTo) {
		if room == 0 {
			return false
		}
		room--
		q.byID.upTo = e.Key
		q.byID.add(e)
	}
	q.byID.upTo = math.MaxUint64
	return true
}

// Find returns the live entries of a message in a queue, oldest first. It first finishes the work of PrepareFind.
func (l *Ledger) Find(queue string, id protocol.MessageID) (found []*Entry) {
	q := l.queues[queue]
	if q == nil || q.Live <= maxUnindexed {
		for e := range l.EntriesOf(queue, 0) {
			if e.ID == id {
				found = append(found, e)
			}
		}
		return found
	}
	for isReady := false; !isReady; {
		isReady = l.PrepareFind(queue)
	}
	for _, key := range append([]Key{q.byID.first[id]}, q.byID.duplicates[id]...) {
		if e := l.entries.get(key); e != nil {
			found = append(found, e)
		}
	}
	return found
}
