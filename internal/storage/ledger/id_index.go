package ledger

import "github.com/waybill-mq/waybill/pkg/protocol"

// idIndex maps a queue and a message ID to the newest entry of that message. It is nil until the first lookup, because
// it slows down every publish and adds about 50 bytes to each entry.
type idIndex map[queuedID]*Entry

type queuedID struct {
	queue *Queue
	id    protocol.MessageID
}

func (x idIndex) add(e *Entry) {
	if x != nil {
		x[queuedID{e.Queue, e.ID}] = e
	}
}

func (x idIndex) remove(e *Entry) {
	if k := (queuedID{e.Queue, e.ID}); x[k] == e {
		delete(x, k)
	}
}

// Find returns the live entry of a message in a queue, or nil. The first call indexes all entries.
func (l *Ledger) Find(queue string, id protocol.MessageID) *Entry {
	q := l.queues[queue]
	if q == nil || q.Live == 0 {
		return nil
	}
	if l.byID == nil {
		l.byID = make(idIndex, l.messages)
		for e := range l.entries.inOrder() {
			l.byID.add(e)
		}
	}
	return l.byID[queuedID{q, id}]
}
