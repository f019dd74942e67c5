package workers

import (
	"sync"
	"sync/atomic"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/workers/allowance"
)

// Slots is the concurrency limit and the prefetch allowance of one subscription to all executions, or of all jobs of one
// worker. Their queues are spread over the shards, so all shards of the router share it. Each delivery occupies one slot.
// Queues that find no free slot wait in one line. It is safe for concurrent use.
//
// The depth of a slot is its distance beyond the concurrency. It is positive only for a prefetched delivery.
type Slots struct {
	mu      sync.Mutex
	limit   int
	usage   allowance.Usage
	now     int64 // the latest time of any account
	waiting line  // empty, or there is no room for the first

	// Copies that shards read without the lock.
	isFull    atomic.Bool
	allowance atomic.Int32
}

// SlotAccount records the slots that one shard holds, so that they can be freed when it closes. Only that shard may
// call its methods.
type SlotAccount struct {
	slots        *Slots
	clock        *clock.Tick
	taken, holds int // guarded by slots.mu
}

// Open returns an account without slots for the shard that has the given clock.
func (s *Slots) Open(now *clock.Tick) *SlotAccount { return &SlotAccount{slots: s, clock: now} }

// SetLimit changes the concurrency. Lowering it does not affect the slots that are in use.
func (s *Slots) SetLimit(limit int) {
	s.mu.Lock()
	defer s.grantAndUnlock()
	s.limit = limit
}

// IsFull reports whether the concurrency is used up.
func (s *Slots) IsFull() bool { return s.isFull.Load() }

// LastAllowance returns the prefetch allowance as of the latest change of the slots. It may have expired since.
func (s *Slots) LastAllowance() int { return int(s.allowance.Load()) }

// grantAndUnlock passes the free slots to the first waiters. No waiter passes one that cannot be prefetched, which
// would otherwise starve.
func (s *Slots) grantAndUnlock() {
	defer s.mu.Unlock()
	for next := s.waiting.first(); next != nil && s.usage.HasRoom(s.limit, next.maxDepth, s.now); next = s.waiting.first() {
		s.waiting.removeFirst()
		next.granted(next.account.takeLocked())
	}
	s.isFull.Store(s.usage.InFlight >= s.limit)
	s.allowance.Store(int32(s.usage.Allowance(s.now)))
}

// Slots returns the slots of which the account holds a part.
func (a *SlotAccount) Slots() *Slots { return a.slots }

// IsEmpty reports whether the account holds no slot.
func (a *SlotAccount) IsEmpty() bool {
	defer a.lock().mu.Unlock()
	return a.taken == 0 && a.holds == 0
}

func (a *SlotAccount) lock() *Slots {
	a.slots.mu.Lock()
	a.slots.now = max(a.slots.now, a.clock.Now)
	return a.slots
}

func (a *SlotAccount) takeLocked() (depth int) {
	a.taken++
	a.slots.usage.InFlight++
	return a.slots.usage.InFlight - a.slots.limit
}

// Acquire takes a slot of at most maxDepth, and returns its depth. If there is none, it returns false and joins the
// line. granted is then called once the account has the slot. It runs with a lock held, so it must only enqueue an event.
func (a *SlotAccount) Acquire(rank Rank, maxDepth int, granted func(depth int)) (depth int, ok bool) {
	s := a.lock()
	defer s.grantAndUnlock()
	if s.waiting.first() != nil || !s.usage.HasRoom(s.limit, maxDepth, s.now) {
		s.waiting.add(rank, &slotWaiter{account: a, maxDepth: maxDepth, granted: granted})
		return 0, false
	}
	return a.takeLocked(), true
}

// Force takes a slot even if that exceeds the limit, and returns its depth. It is for a delivery that was already sent.
func (a *SlotAccount) Force() (depth int) {
	s := a.lock()
	defer s.grantAndUnlock()
	return a.takeLocked()
}

// Release frees one slot. Unless sample is nil, it first adjusts the allowance; see allowance.Usage.Observe.
func (a *SlotAccount) Release(sample *allowance.Sample) {
	s := a.lock()
	defer s.grantAndUnlock()
	if sample != nil {
		s.usage.Observe(*sample, s.limit, s.now)
	}
	s.usage.InFlight--
	a.taken--
}

// Hold records a hold of the worker; see allowance.Usage.Hold.
func (a *SlotAccount) Hold() {
	s := a.lock()
	defer s.grantAndUnlock()
	a.holds++
	s.usage.Hold(s.limit, s.now)
}

// ReleaseHold reverses Hold. It does nothing if the account has no hold.
func (a *SlotAccount) ReleaseHold() {
	s := a.lock()
	defer s.grantAndUnlock()
	if a.holds > 0 {
		a.holds--
		s.usage.ReleaseHold()
	}
}

// Close leaves the line and frees all slots of the account, which must not be used afterwards.
func (a *SlotAccount) Close() {
	s := a.lock()
	defer s.grantAndUnlock()
	s.waiting.removeAccount(a)
	s.usage.InFlight -= a.taken
	for range a.holds {
		s.usage.ReleaseHold()
	}
	a.taken, a.holds = 0, 0
}
