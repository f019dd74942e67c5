package workers

import (
	"cmp"
	"container/heap"
	"slices"
	"unique"
)

// turnInterval is the number of a party's slots of which one goes to its longest waiter, instead of its oldest run. A run
// with many messages therefore starves no younger one.
const turnInterval = 4

// Rank determines the place of a queue in the line for a slot. Queues with the zero Rank are served in their order of arrival.
type Rank struct {
	User unique.Handle[string]
	// Started is when a start request has created the queue's execution, in Unix milliseconds, or else 0. Any other execution
	// can get input indefinitely, so its age gives it no priority.
	Started int64
}

type slotWaiter struct {
	account  *SlotAccount
	maxDepth int
	granted  func(depth int)

	started int64
	arrival uint64
	index   int // in party.byAge, or -1 once it has left the line
}

// line holds the queues that wait for a slot. Its parties take turns. The zero value is empty.
type line struct {
	parties  map[partyID]*party
	turns    []*party // none is empty
	arrivals uint64
	spare    *party // the latest one that has become empty, which saves allocations in a short line
}

// partyID identifies the started runs of a user, or its other queues.
type partyID struct {
	user      unique.Handle[string]
	isStarted bool
}

type party struct {
	id        partyID
	byAge     ageHeap
	byArrival []*slotWaiter // only the first is certain to be in the line
	served    int
}

func (l *line) add(rank Rank, w *slotWaiter) {
	id := partyID{rank.User, rank.Started != 0}
	p := l.parties[id]
	if p == nil {
		if p, l.spare = l.spare, nil; p == nil {
			p = new(party)
		}
		if p.id = id; l.parties == nil {
			l.parties = make(map[partyID]*party)
		}
		l.parties[id], l.turns = p, append(l.turns, p)
	}
	l.arrivals++
	w.started, w.arrival, p.byArrival = rank.Started, l.arrivals, append(p.byArrival, w)
	heap.Push(&p.byAge, w)
}

// first returns the waiter that gets the next slot, or nil.
func (l *line) first() *slotWaiter {
	switch {
	case len(l.turns) == 0:
		return nil
	case l.turns[0].served%turnInterval == turnInterval-1:
		return l.turns[0].byArrival[0]
	default:
		return l.turns[0].byAge[0]
	}
}

// removeFirst removes the result of first, and passes the turn to the next party.
func (l *line) removeFirst() {
	p := l.turns[0]
	p.remove(l.first())
	p.served++
	switch {
	case len(p.byAge) == 0:
		delete(l.parties, p.id)
		l.turns, l.spare = slices.Delete(l.turns, 0, 1), p
	case len(l.turns) > 1:
		l.turns = append(l.turns[1:], p)
	}
}

func (l *line) removeAccount(a *SlotAccount) {
	l.turns = slices.DeleteFunc(l.turns, func(p *party) bool {
		for _, w := range slices.Clone(p.byAge) {
			if w.account == a {
				p.remove(w)
			}
		}
		if len(p.byAge) == 0 {
			delete(l.parties, p.id)
		}
		return len(p.byAge) == 0
	})
}

func (p *party) remove(w *slotWaiter) {
	heap.Remove(&p.byAge, w.index)
	for len(p.byArrival) > 0 && p.byArrival[0].index < 0 {
		p.byArrival[0], p.byArrival = nil, p.byArrival[1:]
	}
}

// ageHeap implements heap.Interface. The waiter of the oldest run is first.
type ageHeap []*slotWaiter

func (h *ageHeap) Len() int { return len(*h) }

func (h *ageHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return cmp.Or(cmp.Compare(a.started, b.started), cmp.Compare(a.arrival, b.arrival)) < 0
}

func (h *ageHeap) Swap(i, j int) {
	s := *h
	s[i], s[j] = s[j], s[i]
	s[i].index, s[j].index = i, j
}

func (h *ageHeap) Push(x any) {
	w, _ := x.(*slotWaiter)
	w.index, *h = len(*h), append(*h, w)
}

func (h *ageHeap) Pop() any {
	s, last := *h, len(*h)-1
	w := s[last]
	w.index, s[last], *h = -1, nil, s[:last]
	return w
}
