package ready

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxKeptLists is the number of groups beyond which a level releases its map once it is empty.
const maxKeptLists = 64

// groupList holds the entries of one message group and one priority.
type groupList struct {
	List
	prev, next *groupList // links in the level's ring; nil while the list is empty or held
}

func (gl *groupList) isHeld() bool { return gl.next == nil }

// level holds the entries of one priority. Its lists form a ring and take turns, one entry at a time.
type level struct {
	priority  uint8
	hasGrown  bool // byGroup has exceeded maxKeptLists
	size      int
	ungrouped groupList
	byGroup   map[uint64]*groupList // non-empty lists
	first     *groupList            // the list whose turn is next
	served    *groupList            // the list that had the latest turn, if it is still in the ring
	restored  *groupList            // the last of the lists that restoreTurn has put at the start of the ring, or nil
}

// listOf returns the list of a group, or nil if it has no entries.
func (lv *level) listOf(group uint64) *groupList {
	if group != 0 {
		return lv.byGroup[group]
	}
	if lv.ungrouped.size == 0 {
		return nil
	}
	return &lv.ungrouped
}

// lists yields the non-empty lists, including the held ones, in no particular order.
func (lv *level) lists(yield func(*groupList) bool) {
	if lv.ungrouped.size > 0 && !yield(&lv.ungrouped) {
		return
	}
	for _, gl := range lv.byGroup {
		if !yield(gl) {
			return
		}
	}
}

// push inserts e and returns its list. A new list joins the ring unless isHeld is set.
func (lv *level) push(e *broker.Entry, isHeld bool) *groupList {
	gl := lv.listOf(e.Group)
	if gl == nil {
		gl = lv.addList(e.Group)
		if !isHeld {
			lv.link(gl)
		}
	}
	gl.Push(e)
	lv.size++
	return gl
}

func (lv *level) addList(group uint64) *groupList {
	if group == 0 {
		return &lv.ungrouped
	}
	if lv.byGroup == nil {
		lv.byGroup = make(map[uint64]*groupList)
	}
	gl := new(groupList)
	lv.byGroup[group] = gl
	lv.hasGrown = lv.hasGrown || len(lv.byGroup) > maxKeptLists
	return gl
}

// link adds gl to the end of the ring, but ahead of the list that has just had its turn.
func (lv *level) link(gl *groupList) {
	if lv.first == nil {
		lv.first, gl.prev, gl.next = gl, gl, gl
		return
	}
	next := lv.first
	if lv.served != nil {
		next = lv.served
	}
	gl.linkBefore(next)
	if lv.first == lv.served {
		lv.first = gl
	}
}

func (gl *groupList) linkBefore(next *groupList) {
	gl.prev, gl.next = next.prev, next
	next.prev.next, next.prev = gl, gl
}

// restoreTurn moves gl, which is in the ring, to its start, but behind the lists that were moved there earlier.
func (lv *level) restoreTurn(gl *groupList) {
	if gl.next == gl || lv.restored == gl {
		return
	}
	lv.unlink(gl)
	if lv.restored != nil {
		gl.linkBefore(lv.restored.next)
	} else {
		gl.linkBefore(lv.first)
		lv.first = gl
	}
	lv.restored = gl
}

// unlink removes gl from the ring.
func (lv *level) unlink(gl *groupList) {
	switch {
	case gl.next == gl:
		lv.first = nil
	case lv.first == gl:
		lv.first = gl.next
	}
	if lv.served == gl {
		lv.served = nil
	}
	if lv.restored == gl {
		lv.restored = nil
	}
	gl.prev.next, gl.next.prev = gl.next, gl.prev
	gl.prev, gl.next = nil, nil
}

// pop removes and returns the first entry of the list whose turn it is. The ring must not be empty.
func (lv *level) pop() *broker.Entry {
	gl := lv.first
	e := gl.Pop()
	lv.first, lv.served = gl.next, gl
	if lv.restored == gl {
		lv.restored = nil
	}
	lv.onRemoved(gl, e.Group)
	return e
}

// onRemoved records that an entry has left gl, the list of the given group.
func (lv *level) onRemoved(gl *groupList, group uint64) {
	lv.size--
	if gl.size > 0 {
		return
	}
	if !gl.isHeld() {
		lv.unlink(gl)
	}
	delete(lv.byGroup, group)
	if lv.hasGrown && len(lv.byGroup) == 0 {
		lv.byGroup, lv.hasGrown = nil, false
	}
}

// scan calls f for the entries of the lists in the ring, in the approximate order of their turns. It stops and
// returns false when f does.
func (lv *level) scan(f func(*broker.Entry) bool) bool {
	if lv.first == nil {
		return true
	}
	if lv.first.next == lv.first {
		return lv.first.Scan(f)
	}
	var longer []*groupList
	for gl, isFirst := lv.first, true; isFirst || gl != lv.first; gl, isFirst = gl.next, false {
		if !f(gl.Peek()) {
			return false
		}
		if gl.size > 1 {
			longer = append(longer, gl)
		}
	}
	for i := 0; len(longer) > 0; i++ {
		for _, gl := range longer {
			if e := gl.at(i); e != nil && e != gl.Peek() && !f(e) {
				return false
			}
		}
		longer = slices.DeleteFunc(longer, func(gl *groupList) bool { return i+1 >= gl.positions() })
	}
	return true
}
