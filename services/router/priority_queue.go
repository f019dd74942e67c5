package router

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// priorityQueue orders deliverable entries by descending priority, then by key.
type priorityQueue struct {
	base        readyList              // priority 0; all entries of a queue without priorities
	levels      lazy[[]*priorityLevel] // non-empty levels above 0, highest first
	maxPriority uint8                  // higher priorities are capped at this value
	size        int
}

// priorityLevel holds the entries of one priority.
type priorityLevel struct {
	readyList
	priority uint8
}

// push inserts e.
func (pq *priorityQueue) push(e *broker.Entry) {
	pq.size++
	if p := min(e.Priority, pq.maxPriority); p > 0 {
		pq.levelFor(p).push(e)
		return
	}
	pq.base.push(e)
}

// levelFor returns the list for priority p, creating it if necessary.
func (pq *priorityQueue) levelFor(p uint8) *readyList {
	i, found := pq.findLevel(p)
	if !found {
		*pq.levels.edit() = slices.Insert(pq.levels.get(), i, &priorityLevel{priority: p})
	}
	return &pq.levels.get()[i].readyList
}

func (pq *priorityQueue) findLevel(p uint8) (int, bool) {
	return slices.BinarySearchFunc(pq.levels.get(), p, func(level *priorityLevel, p uint8) int { return int(p) - int(level.priority) })
}

// peek returns the next entry, or nil.
func (pq *priorityQueue) peek() *broker.Entry {
	if len(pq.levels.get()) > 0 {
		return pq.levels.get()[0].peek()
	}
	return pq.base.peek()
}

// pop removes and returns the next entry, or nil.
func (pq *priorityQueue) pop() *broker.Entry {
	if len(pq.levels.get()) == 0 {
		e := pq.base.pop()
		if e != nil {
			pq.size--
		}
		return e
	}
	e := pq.levels.get()[0].pop()
	pq.size--
	pq.removeLevelIfEmpty(0)
	return e
}

func (pq *priorityQueue) removeLevelIfEmpty(i int) {
	if pq.levels.get()[i].size == 0 {
		*pq.levels.edit() = slices.Delete(pq.levels.get(), i, i+1)
	}
}

// remove removes e and reports whether it was present.
func (pq *priorityQueue) remove(e *broker.Entry) bool {
	if p := min(e.Priority, pq.maxPriority); p > 0 {
		i, found := pq.findLevel(p)
		if !found || !pq.levels.get()[i].remove(e) {
			return false
		}
		pq.size--
		pq.removeLevelIfEmpty(i)
		return true
	}
	if !pq.base.remove(e) {
		return false
	}
	pq.size--
	return true
}

// scan calls f for each entry in approximate order. It stops and returns false when f does.
func (pq *priorityQueue) scan(f func(*broker.Entry) bool) bool {
	for _, level := range pq.levels.get() {
		if !level.scan(f) {
			return false
		}
	}
	return pq.base.scan(f)
}

// absorb moves all entries of other into pq.
func (pq *priorityQueue) absorb(other *readyList) {
	if pq.maxPriority == 0 {
		pq.size += other.size
		pq.base.absorb(other)
		return
	}
	for e := other.pop(); e != nil; e = other.pop() {
		pq.push(e)
	}
}

// setMaxPriority changes the priority cap and reorders the entries.
func (pq *priorityQueue) setMaxPriority(maxPriority uint8) {
	if maxPriority == pq.maxPriority {
		return
	}
	all := *pq
	*pq = priorityQueue{maxPriority: maxPriority}
	for e := all.pop(); e != nil; e = all.pop() {
		pq.push(e)
	}
}
