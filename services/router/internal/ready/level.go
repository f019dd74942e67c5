package ready

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxKeptLanes is the number of groups beyond which a level releases its map once it is empty.
const maxKeptLanes = 64

// lane holds the entries of one message group and one priority.
type lane struct {
	List
	prev, next *lane // links in the level's ring; nil while the lane is empty or held
}

func (ln *lane) isHeld() bool { return ln.next == nil }

// level holds the entries of one priority. Its lanes form a ring and take turns, one entry at a time.
type level struct {
	priority  uint8
	hasGrown  bool // byGroup has exceeded maxKeptLanes
	size      int
	ungrouped lane
	byGroup   map[uint64]*lane // non-empty lanes
	first     *lane            // the lane whose turn is next
	served    *lane            // the lane that had the latest turn, if it is still in the ring
	restored  *lane            // the last of the lanes that restoreTurn has put at the start of the ring, or nil
}

// lane returns the lane of a group, or nil if it has no entries.
func (lv *level) lane(group uint64) *lane {
	if group != 0 {
		return lv.byGroup[group]
	}
	if lv.ungrouped.size == 0 {
		return nil
	}
	return &lv.ungrouped
}

// lanes yields the non-empty lanes, including the held ones, in no particular order.
func (lv *level) lanes(yield func(*lane) bool) {
	if lv.ungrouped.size > 0 && !yield(&lv.ungrouped) {
		return
	}
	for _, ln := range lv.byGroup {
		if !yield(ln) {
			return
		}
	}
}

// push inserts e and returns its lane. A new lane joins the ring unless isHeld is set.
func (lv *level) push(e *broker.Entry, isHeld bool) *lane {
	ln := lv.lane(e.Group)
	if ln == nil {
		ln = lv.addLane(e.Group)
		if !isHeld {
			lv.link(ln)
		}
	}
	ln.Push(e)
	lv.size++
	return ln
}

func (lv *level) addLane(group uint64) *lane {
	if group == 0 {
		return &lv.ungrouped
	}
	if lv.byGroup == nil {
		lv.byGroup = make(map[uint64]*lane)
	}
	ln := new(lane)
	lv.byGroup[group] = ln
	lv.hasGrown = lv.hasGrown || len(lv.byGroup) > maxKeptLanes
	return ln
}

// link adds ln to the end of the ring, but ahead of the lane that has just had its turn.
func (lv *level) link(ln *lane) {
	if lv.first == nil {
		lv.first, ln.prev, ln.next = ln, ln, ln
		return
	}
	next := lv.first
	if lv.served != nil {
		next = lv.served
	}
	ln.linkBefore(next)
	if lv.first == lv.served {
		lv.first = ln
	}
}

func (ln *lane) linkBefore(next *lane) {
	ln.prev, ln.next = next.prev, next
	next.prev.next, next.prev = ln, ln
}

// restoreTurn moves ln, which is in the ring, to its start, but behind the lanes that were moved there earlier.
func (lv *level) restoreTurn(ln *lane) {
	if ln.next == ln || lv.restored == ln {
		return
	}
	lv.unlink(ln)
	if lv.restored != nil {
		ln.linkBefore(lv.restored.next)
	} else {
		ln.linkBefore(lv.first)
		lv.first = ln
	}
	lv.restored = ln
}

// unlink removes ln from the ring.
func (lv *level) unlink(ln *lane) {
	switch {
	case ln.next == ln:
		lv.first = nil
	case lv.first == ln:
		lv.first = ln.next
	}
	if lv.served == ln {
		lv.served = nil
	}
	if lv.restored == ln {
		lv.restored = nil
	}
	ln.prev.next, ln.next.prev = ln.next, ln.prev
	ln.prev, ln.next = nil, nil
}

// pop removes and returns the first entry of the lane whose turn it is. The ring must not be empty.
func (lv *level) pop() *broker.Entry {
	ln := lv.first
	e := ln.Pop()
	lv.first, lv.served = ln.next, ln
	if lv.restored == ln {
		lv.restored = nil
	}
	lv.onRemoved(ln, e.Group)
	return e
}

// onRemoved records that an entry has left ln, the lane of the given group.
func (lv *level) onRemoved(ln *lane, group uint64) {
	lv.size--
	if ln.size > 0 {
		return
	}
	if !ln.isHeld() {
		lv.unlink(ln)
	}
	delete(lv.byGroup, group)
	if lv.hasGrown && len(lv.byGroup) == 0 {
		lv.byGroup, lv.hasGrown = nil, false
	}
}

// scan calls f for the entries of the lanes in the ring, in the approximate order of their turns. It stops and
// returns false when f does.
func (lv *level) scan(f func(*broker.Entry) bool) bool {
	if lv.first == nil {
		return true
	}
	if lv.first.next == lv.first {
		return lv.first.Scan(f)
	}
	var longer []*lane
	for ln, isFirst := lv.first, true; isFirst || ln != lv.first; ln, isFirst = ln.next, false {
		if !f(ln.Peek()) {
			return false
		}
		if ln.size > 1 {
			longer = append(longer, ln)
		}
	}
	for i := 0; len(longer) > 0; i++ {
		for _, ln := range longer {
			if e := ln.at(i); e != nil && e != ln.Peek() && !f(e) {
				return false
			}
		}
		longer = slices.DeleteFunc(longer, func(ln *lane) bool { return i+1 >= ln.positions() })
	}
	return true
}
