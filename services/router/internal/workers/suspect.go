package workers

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// SubjectSuspect carries "<worker id> <router instance>" while that router has a suspect in flight
// to that worker. A suspect is a message that may be crashing workers, because several were lost
// while handling it. When the delivery ends, the router sends the same text followed by SuspectEnded.
const SubjectSuspect = wire.SubjectEvent + "router.suspect"

// SuspectEnded is the suffix of a message on SubjectSuspect that ends a reservation.
const SuspectEnded = " ended"

// Intervals of suspect reservations, in nanoseconds.
const (
	SuspectRenewal = int64(time.Second)            // between renewals of a reservation
	SuspectPoll    = int64(100 * time.Millisecond) // mean time between retries of a deferred suspect

	// suspectReservation is how long a reservation lasts without a renewal. The worker keeps running
	// the suspect if the router fails, so this must exceed the time that the shard's next owner takes
	// to recover the delivery.
	suspectReservation = int64(20 * time.Second)
	// suspectHandoff is how long other routers wait after a reservation has ended. Meanwhile the router
	// that held it can deliver its next suspect without competing with them.
	suspectHandoff = 3 * SuspectRenewal
)

// SuspectSlot limits a worker to one suspect across all shards. A reservation
// expires unless it is renewed, so a closed shard or dead router cannot keep it.
type SuspectSlot struct {
	until atomic.Int64 // clock.Clock; 0 before the first reservation
}

// Reserve takes the slot if it is free, and reports whether it did. The first call always fails,
// because all routers learn of a new worker at once and would each deliver a suspect to it. They
// retry after random delays, which lets one router announce its reservation before another
// delivers.
func (s *SuspectSlot) Reserve(now int64) bool {
	s.until.CompareAndSwap(0, now+SuspectPoll/2)
	until := s.until.Load()
	return now >= until && s.until.CompareAndSwap(until, now+suspectReservation)
}

// Renew extends the reservation, or takes the slot if it is free.
func (s *SuspectSlot) Renew(now int64) { s.until.Store(now + suspectReservation) }

// Release frees the slot at the given time.
func (s *SuspectSlot) Release(at int64) { s.until.Store(at) }

// handleSuspect renews or ends another router's reservation.
func (c *Cache) handleSuspect(m *nats.Msg) {
	id, rest, _ := strings.Cut(string(m.Data), " ")
	instance, ended := strings.CutSuffix(rest, SuspectEnded)
	switch w := c.Worker(id); {
	case w == nil || instance == c.opts.Instance:
	case ended:
		w.Suspect.Release(c.opts.Clock.Now() + suspectHandoff)
	default:
		w.Suspect.Renew(c.opts.Clock.Now())
	}
}
