package ready

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// PriorityQueue orders deliverable entries by descending priority, then by key.
type PriorityQueue struct {
	base        List              // priority 0; all entries of a queue without priorities
	levels      *[]*priorityLevel // non-empty levels above 0, highest first; a pointer, because most queues have none
	maxPriority uint8             // higher priorities are capped at this value
	size        int
}

// priorityLevel holds the entries of one priority.
type priorityLevel struct {
	List
	priority uint8
}

// NewPriorityQueue returns an empty queue that caps priorities at maxPriority. The zero value
// ignores priorities.
func NewPriorityQueue(maxPriority uint8) PriorityQueue {
	return PriorityQueue{maxPriority: maxPriority}
}

// Push inserts e.
func (pq *PriorityQueue) Push(e *broker.Entry) {
	pq.size++
	if p := min(e.Priority, pq.maxPriority); p > 0 {
		pq.levelFor(p).Push(e)
		return
	}
	pq.base.Push(e)
}

func (pq *PriorityQueue) upperLevels() []*priorityLevel {
	if pq.levels == nil {
		return nil
	}
	return *pq.levels
}

// levelFor returns the list for priority p, creating it if necessary.
func (pq *PriorityQueue) levelFor(p uint8) *List {
	i, found := pq.findLevel(p)
	if !found {
		if pq.levels == nil {
			pq.levels = new([]*priorityLevel)
		}
		*pq.levels = slices.Insert(pq.upperLevels(), i, &priorityLevel{priority: p})
	}
	return &pq.upperLevels()[i].List
}

func (pq *PriorityQueue) findLevel(p uint8) (int, bool) {
	return slices.BinarySearchFunc(pq.upperLevels(), p, func(level *priorityLevel, p uint8) int { return int(p) - int(level.priority) })
}

// Peek returns the next entry, or nil.
func (pq *PriorityQueue) Peek() *broker.Entry {
	if len(pq.upperLevels()) > 0 {
		return pq.upperLevels()[0].Peek()
	}
	return pq.base.Peek()
}

// Heads calls f for the first entry of each priority. f receives nil if no entry has priority 0.
func (pq *PriorityQueue) Heads(f func(*broker.Entry)) {
	for _, level := range pq.upperLevels() {
		f(level.Peek())
	}
	f(pq.base.Peek())
}

// Pop removes and returns the next entry, or nil.
func (pq *PriorityQueue) Pop() *broker.Entry {
	if len(pq.upperLevels()) == 0 {
		e := pq.base.Pop()
		if e != nil {
			pq.size--
		}
		return e
	}
	e := pq.upperLevels()[0].Pop()
	pq.size--
	pq.removeLevelIfEmpty(0)
	return e
}

func (pq *PriorityQueue) removeLevelIfEmpty(i int) {
	if pq.upperLevels()[i].size == 0 {
		*pq.levels = slices.Delete(pq.upperLevels(), i, i+1)
	}
}

// Remove removes e and reports whether it was present.
func (pq *PriorityQueue) Remove(e *broker.Entry) bool {
	if p := min(e.Priority, pq.maxPriority); p > 0 {
		i, found := pq.findLevel(p)
		if !found || !pq.upperLevels()[i].Remove(e) {
			return false
		}
		pq.size--
		pq.removeLevelIfEmpty(i)
		return true
	}
	if !pq.base.Remove(e) {
		return false
	}
	pq.size--
	return true
}

// Scan calls f for each entry in approximate order. It stops and returns false when f does.
func (pq *PriorityQueue) Scan(f func(*broker.Entry) bool) bool {
	for _, level := range pq.upperLevels() {
		if !level.Scan(f) {
			return false
		}
	}
	return pq.base.Scan(f)
}

// VisitRemote calls f, in no particular order, for the entries that are stored on remote brokers.
func (pq *PriorityQueue) VisitRemote(f func(*broker.Entry)) {
	for _, level := range pq.upperLevels() {
		level.visitRemote(f)
	}
	pq.base.visitRemote(f)
}

// Absorb moves all entries of other into pq.
func (pq *PriorityQueue) Absorb(other *List) {
	if pq.maxPriority == 0 {
		pq.size += other.size
		pq.base.absorb(other)
		return
	}
	for e := other.Pop(); e != nil; e = other.Pop() {
		pq.Push(e)
	}
}

// SetMaxPriority changes the priority cap and reorders the entries.
func (pq *PriorityQueue) SetMaxPriority(maxPriority uint8) {
	if maxPriority == pq.maxPriority {
		return
	}
	all := *pq
	*pq = PriorityQueue{maxPriority: maxPriority}
	for e := all.Pop(); e != nil; e = all.Pop() {
		pq.Push(e)
	}
}

// Len returns the number of entries.
func (pq *PriorityQueue) Len() int { return pq.size }

// MaxPriority returns the value at which priorities are capped.
func (pq *PriorityQueue) MaxPriority() uint8 { return pq.maxPriority }
