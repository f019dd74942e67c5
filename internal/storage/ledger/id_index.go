package ledger

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// idIndex maps a queue and a message ID to the entries of that message. It is nil until the first lookup, because it
// slows down every publish and adds about 50 bytes to each entry.
type idIndex struct {
	first      map[queuedID]*Entry
	duplicates map[queuedID][]*Entry // the other entries, if a message was stored more than once
}

type queuedID struct {
	queue *Queue
	id    protocol.MessageID
}

func (x *idIndex) add(e *Entry) {
	if x == nil {
		return
	}
	if k := (queuedID{e.Queue, e.ID}); x.first[k] == nil {
		x.first[k] = e
	} else {
		x.duplicates[k] = append(x.duplicates[k], e)
	}
}

func (x *idIndex) remove(e *Entry) {
	if x == nil {
		return
	}
	k := queuedID{e.Queue, e.ID}
	others := x.duplicates[k]
	if len(others) == 0 {
		delete(x.first, k)
		return
	}
	if x.first[k] == e {
		x.first[k], others = others[0], others[1:]
	} else {
		others = slices.DeleteFunc(others, func(other *Entry) bool { return other == e })
	}
	if x.duplicates[k] = others; len(others) == 0 {
		delete(x.duplicates, k)
	}
}

// Find returns the live entries of a message in a queue, oldest first. The first call indexes all entries.
func (l *Ledger) Find(queue string, id protocol.MessageID) []*Entry {
	k := queuedID{l.queues[queue], id}
	if k.queue == nil || k.queue.Live == 0 {
		return nil
	}
	if l.byID == nil {
		l.byID = &idIndex{make(map[queuedID]*Entry, l.messages), map[queuedID][]*Entry{}}
		for e := range l.entries.inOrder() {
			l.byID.add(e)
		}
	}
	if e := l.byID.first[k]; e != nil {
		return append([]*Entry{e}, l.byID.duplicates[k]...)
	}
	return nil
}
