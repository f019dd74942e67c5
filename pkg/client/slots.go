package client

import (
	"slices"
	"sync"
	"time"
)

// slots starts the deliveries of its intakes in order of arrival. It enforces the limit of each intake, and one capacity
// for all of them together. An intake that has reached its limit does not delay the others.
type slots struct {
	pool     *workerPool
	capacity int

	mu       sync.Mutex // also guards the intakes
	intakes  []*intake
	busy     int
	arrivals uint64    // number of deliveries so far
	movedAt  time.Time // when a slot was last free
	isWaking bool      // a goroutine was scheduled and has not started yet
}

// intake is the part of a line that belongs to one subscription.
type intake struct {
	run   func(*Delivery) // must call line.finish or line.skip
	ended chan struct{}   // closed when the intake is closed and all calls of run have returned

	limit           int
	usesMeshDefault bool // the subscription has no concurrency of its own

	waiting  queue[*Delivery]
	busy     int       // slots in use
	active   int       // calls of run, each of which outlasts its slot
	overdue  int       // running handlers whose timeout was signaled
	movedAt  time.Time // when a slot was last free
	isClosed bool
	expected int // released holds for which no delivery has arrived yet
	// declinedFrom holds the shards that may still have deliveries in transit behind a declined one.
	declinedFrom map[string]bool
}

func (n *intake) isBelowLimit() bool { return n.busy < n.limit }

// demand returns the slots that the running and waiting deliveries need.
func (n *intake) demand() int { return n.busy + n.waiting.size() }

// expectedDemand is like demand, but includes the deliveries that released holds have requested.
func (n *intake) expectedDemand() int { return n.demand() + n.expected }

// free returns the slots that remain for n after each intake's demand. It is negative if there is a surplus.
func (s *slots) free(n *intake, demand func(*intake) int) int {
	return min(s.freeCapacity(demand), n.limit-demand(n))
}

// freeCapacity returns the capacity that remains after each intake's demand. It visits all intakes.
func (s *slots) freeCapacity(demand func(*intake) int) int {
	shared := s.capacity
	for _, other := range s.intakes {
		shared -= min(demand(other), other.limit)
	}
	return shared
}

func (s *slots) push(d *Delivery) {
	s.arrivals++
	d.position = s.arrivals
	d.intake.waiting.push(d)
	s.wake()
}

// release frees a slot. The goroutine that used it takes the next delivery.
func (s *slots) release(n *intake, now time.Time) {
	s.busy--
	n.busy--
	s.movedAt, n.movedAt = now, now
}

// startable returns the intake of the oldest delivery that can start, or nil.
func (s *slots) startable() (first *intake) {
	if s.busy >= s.capacity {
		return nil
	}
	for _, n := range s.intakes {
		if n.waiting.size() == 0 || !n.isBelowLimit() {
			continue
		}
		if first == nil || n.waiting.peek().position < first.waiting.peek().position {
			first = n
		}
	}
	return first
}

// wake schedules a goroutine if a delivery can start. Only one is scheduled at a time, and it schedules the next after
// taking a delivery, so that short handlers use few goroutines.
func (s *slots) wake() {
	if !s.isWaking && s.startable() != nil {
		s.isWaking = true
		s.pool.run(s.work)
	}
}

// work runs deliveries until none can start.
func (s *slots) work(g *goroutine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.wake() // replaces this goroutine if a handler calls runtime.Goexit
	s.isWaking = false
	for n := s.startable(); n != nil; n = s.startable() {
		s.runFirst(n, g)
	}
}

// runFirst gives a slot to the first delivery of n. It unlocks s.mu while the delivery runs.
func (s *slots) runFirst(n *intake, g *goroutine) {
	d := n.waiting.pop()
	d.goroutine = g
	s.busy++
	n.busy++
	n.active++
	n.movedAt = s.movedAt
	s.wake()
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		n.active--
		s.removeIfEnded(n)
	}()
	n.run(d)
}

func (s *slots) removeIfEnded(n *intake) {
	if n.isClosed && n.active == 0 {
		s.intakes = slices.DeleteFunc(s.intakes, func(other *intake) bool { return other == n })
		close(n.ended)
	}
}
