package ledger

import (
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// indexQueues starts to maintain the keys of each queue. It is called after replay, in which compaction's rewrites
// would insert the keys out of order.
func (s *state) indexQueues() {
	s.indexesQueues = true
	for e := range s.entries.inOrder() {
		e.Queue.keys.add(e.Key)
	}
}

// enterQueue adds the message e to the totals and indexes of e.Queue.
func (s *state) enterQueue(e *Entry) {
	q := e.Queue
	q.Live++
	if e.flags.has(flagPlain) {
		q.plain++
	}
	q.Bytes += int64(e.Size)
	if e.flags.has(flagSettling) {
		q.settling++
	}
	if s.indexesQueues {
		q.keys.add(e.Key)
		q.byID.add(e)
	}
}

// leaveQueue reverses enterQueue.
func (s *state) leaveQueue(e *Entry) {
	q := e.Queue
	q.Live--
	if e.flags.has(flagPlain) {
		q.plain--
	}
	q.Bytes -= int64(e.Size)
	if e.flags.has(flagSettling) {
		q.settling--
	}
	if s.indexesQueues {
		q.keys.remove(e.Key)
		q.byID.remove(e)
	}
	if q.Live == 0 {
		q.byID = nil
	}
}

// leaveExecution removes a deleted queue from those of its execution, if it has one.
func (s *state) leaveExecution(q *Queue) {
	id := scope.ExecutionOf(q.Name)
	all := s.byExecution[id]
	last := len(all) - 1
	if last <= 0 {
		delete(s.byExecution, id)
		return
	}
	all[q.position], all[last].position = all[last], q.position
	s.byExecution[id] = slices.Delete(all, last, last+1)
}

// EntriesOf iterates in key order over a queue's live entries whose keys exceed after. It visits no entry of another
// queue. Like Scan, it may be suspended while the ledger commits. It omits the entries that are added meanwhile.
func (l *Ledger) EntriesOf(queue string, after Key) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		q, end := l.queues[queue], Key(l.ordinal)
		if q == nil {
			return
		}
		for k := q.keys.next(after); k != 0 && k < end; k = q.keys.next(k) {
			if !yield(l.entries.get(k)) {
				return
			}
		}
	}
}
