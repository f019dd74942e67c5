package ledger

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// idIndex maps a queue and a message ID to the entries of that message. It is nil until the first lookup, because it
// slows down every publish and adds about 50 bytes to each entry.
//
// It holds keys and not pointers, because the garbage collector is very slow to follow millions of pointers in hash order.
type idIndex struct {
	first      map[queuedID]Key
	duplicates map[queuedID][]Key // the other entries, if a message was stored more than once
}

type queuedID struct {
	queue uint64 // hash of the name
	id    protocol.MessageID
}

func newQueuedID(q *Queue, id protocol.MessageID) queuedID {
	return queuedID{xxhash.Sum64String(q.Name), id}
}

func (x *idIndex) add(e *Entry) {
	if x == nil {
		return
	}
	if k := newQueuedID(e.Queue, e.ID); x.first[k] == 0 {
		x.first[k] = e.Key
	} else {
		x.duplicates[k] = append(x.duplicates[k], e.Key)
	}
}

func (x *idIndex) remove(e *Entry) {
	if x == nil {
		return
	}
	k := newQueuedID(e.Queue, e.ID)
	others := x.duplicates[k]
	if len(others) == 0 {
		delete(x.first, k)
		return
	}
	if x.first[k] == e.Key {
		x.first[k], others = others[0], others[1:]
	} else {
		others = slices.DeleteFunc(others, func(other Key) bool { return other == e.Key })
	}
	if x.duplicates[k] = others; len(others) == 0 {
		delete(x.duplicates, k)
	}
}

// Find returns the live entries of a message in a queue, oldest first. The first call indexes all entries.
func (l *Ledger) Find(queue string, id protocol.MessageID) (found []*Entry) {
	q := l.queues[queue]
	if q == nil || q.Live == 0 {
		return nil
	}
	if l.byID == nil {
		l.byID = &idIndex{make(map[queuedID]Key, l.messages), map[queuedID][]Key{}}
		for e := range l.entries.inOrder() {
			l.byID.add(e)
		}
	}
	k := newQueuedID(q, id)
	for _, key := range append([]Key{l.byID.first[k]}, l.byID.duplicates[k]...) {
		if e := l.entries.get(key); e != nil && e.Queue == q {
			found = append(found, e)
		}
	}
	return found
}
