package ready

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// PriorityQueue orders entries by descending priority. Within a priority, message groups take turns, and each group's
// entries are in key order. The entries without a group form one group. A group can be held: its entries then stay in
// the queue, but Peek, Pop and Scan skip them.
type PriorityQueue struct {
	plain       List    // all entries while sorted is nil
	sorted      *sorted // nil until an entry has a priority or a group, because most queues have neither
	maxPriority uint8   // higher priorities are capped at this value
	size        int
}

// sorted is the state of a PriorityQueue that has priorities or groups.
type sorted struct {
	levels    []*level // highest first; the last has priority 0, and only that one can be empty
	held      int      // entries in held lists
	hasGroups bool
	holds     func(*broker.Entry) bool // see SetHolds
}

// NewPriorityQueue returns an empty queue that caps priorities at maxPriority. The zero value
// ignores priorities.
func NewPriorityQueue(maxPriority uint8) PriorityQueue {
	return PriorityQueue{maxPriority: maxPriority}
}

// sort moves the entries of pq.plain into a level, unless that has been done.
func (pq *PriorityQueue) sort() *sorted {
	if pq.sorted == nil {
		lv := &level{size: pq.size, ungrouped: groupList{List: pq.plain}}
		if lv.size > 0 {
			lv.link(&lv.ungrouped)
		}
		pq.plain, pq.sorted = List{}, &sorted{levels: []*level{lv}}
	}
	return pq.sorted
}

func (pq *PriorityQueue) levels() []*level {
	if pq.sorted == nil {
		return nil
	}
	return pq.sorted.levels
}

// findLevel returns the index at which the level of e is or belongs, and reports whether it exists.
func (pq *PriorityQueue) findLevel(e *broker.Entry) (int, bool) {
	return slices.BinarySearchFunc(pq.sorted.levels, min(e.Priority, pq.maxPriority), func(lv *level, p uint8) int { return int(p) - int(lv.priority) })
}

// Push inserts e.
func (pq *PriorityQueue) Push(e *broker.Entry) {
	if pq.sorted == nil && e.Group == 0 && min(e.Priority, pq.maxPriority) == 0 {
		pq.plain.Push(e)
		pq.size++
		return
	}
	s := pq.sort()
	isHeld := s.holds != nil && s.holds(e)
	i, found := pq.findLevel(e)
	if !found {
		s.levels = slices.Insert(s.levels, i, &level{priority: min(e.Priority, pq.maxPriority)})
	}
	if s.levels[i].push(e, isHeld).isHeld() {
		s.held++
	}
	s.hasGroups = s.hasGroups || e.Group != 0
	pq.size++
}

// RestoreTurn gives e's group the next turn of e's priority, unless the group is held or has no such entry.
func (pq *PriorityQueue) RestoreTurn(e *broker.Entry) {
	if !pq.HasGroups() {
		return
	}
	if i, found := pq.findLevel(e); found {
		if gl := pq.sorted.levels[i].listOf(e.Group); gl != nil && !gl.isHeld() {
			pq.sorted.levels[i].restoreTurn(gl)
		}
	}
}

// RestoreGroupTurn is like RestoreTurn for all priorities of a group.
func (pq *PriorityQueue) RestoreGroupTurn(group uint64) {
	for _, lv := range pq.levels() {
		if gl := lv.listOf(group); gl != nil && !gl.isHeld() {
			lv.restoreTurn(gl)
		}
	}
}

// GroupLen returns the number of a group's entries, even if it is held.
func (pq *PriorityQueue) GroupLen(group uint64) (n int) {
	for _, lv := range pq.levels() {
		if gl := lv.listOf(group); gl != nil {
			n += gl.size
		}
	}
	if group == 0 {
		n += pq.plain.size
	}
	return n
}

// Peek returns the next entry, or nil.
func (pq *PriorityQueue) Peek() *broker.Entry {
	for _, lv := range pq.levels() {
		if lv.first != nil {
			return lv.first.Peek()
		}
	}
	return pq.plain.Peek()
}

// Newest returns the latest entry that was pushed in key order. It returns nil if there is none, if it is on a remote broker, or
// if the queue has priorities or groups.
func (pq *PriorityQueue) Newest() *broker.Entry {
	if e := pq.plain.last(); e != nil && e.Key < broker.RemoteKey {
		return e
	}
	return nil
}

// ScanNewest yields Newest and the entries before it.
func (pq *PriorityQueue) ScanNewest(yield func(*broker.Entry) bool) {
	for _, e := range slices.Backward(pq.plain.fifo[pq.plain.head:]) {
		if e != nil && !yield(e) {
			return
		}
	}
}

// Pop removes and returns the next entry, or nil. That ends the turn of the entry's group.
func (pq *PriorityQueue) Pop() *broker.Entry {
	for i, lv := range pq.levels() {
		if lv.first != nil {
			e := lv.pop()
			pq.onRemoved(i)
			return e
		}
	}
	e := pq.plain.Pop()
	if e != nil {
		pq.size--
	}
	return e
}

// onRemoved records that an entry has left the level with index i.
func (pq *PriorityQueue) onRemoved(i int) {
	pq.size--
	if s := pq.sorted; s.levels[i].size == 0 && s.levels[i].priority > 0 {
		s.levels = slices.Delete(s.levels, i, i+1)
	}
}

// Remove removes e and reports whether it was present.
func (pq *PriorityQueue) Remove(e *broker.Entry) bool {
	s := pq.sorted
	if s == nil {
		removed := pq.plain.Remove(e)
		pq.size = pq.plain.size
		return removed
	}
	i, found := pq.findLevel(e)
	if !found {
		return false
	}
	gl := s.levels[i].listOf(e.Group)
	if gl == nil || !gl.Remove(e) {
		return false
	}
	if gl.isHeld() {
		s.held--
	}
	s.levels[i].onRemoved(gl, e.Group)
	pq.onRemoved(i)
	return true
}

// SetHolds holds exactly the groups for whose entries holds returns true, including groups that get their first entry
// later. The caller must call SetHeld when the result for a group changes. A nil function releases all groups.
func (pq *PriorityQueue) SetHolds(holds func(*broker.Entry) bool) {
	if holds == nil && (pq.sorted == nil || pq.sorted.holds == nil) {
		return
	}
	s := pq.sort()
	s.holds, s.hasGroups = holds, true
	var heads []*broker.Entry
	pq.Heads(func(e *broker.Entry) { heads = append(heads, e) })
	sortByKey(heads)
	for _, e := range heads {
		pq.SetHeld(e.Group, holds != nil && holds(e))
	}
}

// SetHeld holds or releases the entries of a group, and reports whether it has any. A released group waits for the
// turns of the others.
func (pq *PriorityQueue) SetHeld(group uint64, isHeld bool) (hasEntries bool) {
	if pq.size == 0 {
		return false
	}
	s := pq.sort()
	for _, lv := range s.levels {
		gl := lv.listOf(group)
		hasEntries = hasEntries || gl != nil
		switch {
		case gl == nil, gl.isHeld() == isHeld:
		case isHeld:
			lv.unlink(gl)
			s.held += gl.size
		default:
			lv.link(gl)
			s.held -= gl.size
		}
	}
	return hasEntries
}

// lists yields each non-empty list of entries, in no particular order.
func (pq *PriorityQueue) lists(yield func(*List) bool) {
	if pq.plain.size > 0 && !yield(&pq.plain) {
		return
	}
	for _, lv := range pq.levels() {
		for gl := range lv.lists {
			if !yield(&gl.List) {
				return
			}
		}
	}
}

// Heads calls f for the first entry of each priority and group, including the held groups.
func (pq *PriorityQueue) Heads(f func(*broker.Entry)) {
	for list := range pq.lists {
		f(list.Peek())
	}
}

// Scan calls f for each entry that is not held, in approximate order. It stops and returns false when f does.
func (pq *PriorityQueue) Scan(f func(*broker.Entry) bool) bool {
	for _, lv := range pq.levels() {
		if !lv.scan(f) {
			return false
		}
	}
	return pq.plain.Scan(f)
}

// VisitRemote calls f, in no particular order, for the entries that are stored on remote brokers.
func (pq *PriorityQueue) VisitRemote(f func(*broker.Entry)) {
	for list := range pq.lists {
		list.visitRemote(f)
	}
}

// Drain removes all entries, including the held ones, and returns them in key order.
func (pq *PriorityQueue) Drain() []*broker.Entry {
	all := make([]*broker.Entry, 0, pq.size)
	for list := range pq.lists {
		list.Scan(func(e *broker.Entry) bool {
			all = append(all, e)
			return true
		})
	}
	sortByKey(all)
	pq.plain, pq.size = List{}, 0
	if s := pq.sorted; s != nil {
		s.levels, s.held = []*level{{}}, 0
	}
	return all
}

// Absorb moves all entries of other into pq. Their keys must be lower than those in pq.
func (pq *PriorityQueue) Absorb(other *List) {
	if pq.sorted == nil && pq.maxPriority == 0 && other.Scan(func(e *broker.Entry) bool { return e.Group == 0 }) {
		pq.size += other.size
		pq.plain.absorb(other)
		return
	}
	newer := pq.Drain()
	for e := other.Pop(); e != nil; e = other.Pop() {
		pq.Push(e)
	}
	for _, e := range newer {
		pq.Push(e)
	}
}

// SetMaxPriority changes the priority cap and reorders the entries.
func (pq *PriorityQueue) SetMaxPriority(maxPriority uint8) {
	if maxPriority == pq.maxPriority {
		return
	}
	pq.maxPriority = maxPriority
	for _, e := range pq.Drain() {
		pq.Push(e)
	}
}

// Len returns the number of entries, including the held ones.
func (pq *PriorityQueue) Len() int { return pq.size }

// Held returns the number of entries whose groups are held.
func (pq *PriorityQueue) Held() int {
	if pq.sorted == nil {
		return 0
	}
	return pq.sorted.held
}

// Available returns the number of entries that are not held.
func (pq *PriorityQueue) Available() int { return pq.size - pq.Held() }

// HasGroups reports whether the queue has ever had an entry with a group, or a function that holds groups.
func (pq *PriorityQueue) HasGroups() bool { return pq.sorted != nil && pq.sorted.hasGroups }

// MaxPriority returns the value at which priorities are capped.
func (pq *PriorityQueue) MaxPriority() uint8 { return pq.maxPriority }

func sortByKey(entries []*broker.Entry) {
	slices.SortFunc(entries, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
}
