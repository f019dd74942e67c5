package router

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	// subjectSuspect carries "<worker id> <router instance>" while that router
	// has a suspect in flight to that worker.
	subjectSuspect = protocol.SubjectEvent + "router.suspect"

	suspectRenewal     = int64(time.Second)
	suspectReservation = 3 * suspectRenewal
	suspectPoll        = int64(100 * time.Millisecond) // mean interval between retries of a deferred suspect
)

// isSuspect reports whether e has lost so many workers that it may be crashing them.
func isSuspect(e *broker.Entry) bool { return e.Vanished >= protocol.SuspectThreshold }

// suspectSlot limits a worker to one suspect across all shards. A reservation
// expires unless it is renewed, so a closed shard or dead router cannot keep it.
type suspectSlot struct {
	until atomic.Int64 // Service.clock; 0 before the first reservation
}

// reserve takes the slot if it is free. The first call always fails: all routers
// learn of a new worker at once, and their randomized retries let one router's
// announcement arrive before another router delivers.
func (s *suspectSlot) reserve(now int64) bool {
	s.until.CompareAndSwap(0, now+suspectPoll/2)
	until := s.until.Load()
	return now >= until && s.until.CompareAndSwap(until, now+suspectReservation)
}

func (s *suspectSlot) renew(now int64)   { s.until.Store(now + suspectReservation) }
func (s *suspectSlot) release(now int64) { s.until.Store(now) }

// suspectAnnouncements returns the handler that applies other routers' reservations.
func suspectAnnouncements(s *Service) nats.MsgHandler {
	return func(m *nats.Msg) {
		id, instance, _ := strings.Cut(string(m.Data), " ")
		if w := s.directory.worker(id); w != nil && instance != s.o.Instance {
			w.suspect.renew(s.clock(time.Now()))
		}
	}
}

// quarantine delivers a shard's suspects one at a time per worker, so that a crash
// is not charged to the same set of messages until all are dead-lettered. Other
// messages pass a deferred suspect, except those of its FIFO group.
type quarantine struct {
	deferred map[*queue][]*broker.Entry
	inFlight map[*broker.Entry]*worker
	retryAt  int64 // Service.clock
	renewAt  int64 // Service.clock
}

func newQuarantine() quarantine {
	return quarantine{deferred: make(map[*queue][]*broker.Entry), inFlight: make(map[*broker.Entry]*worker)}
}

// admit reports whether the suspect e may be delivered to c now. If not, it defers e.
func (x *quarantine) admit(l *shard, e *broker.Entry, c *consumer) bool {
	if c.worker.suspect.reserve(l.now) {
		return true
	}
	if len(x.deferred) == 0 {
		x.scheduleRetry(l.now)
	}
	e.Slot = nil // the body is read again for the next delivery
	x.deferred[c.q] = append(x.deferred[c.q], e)
	return false
}

// track reserves w's slot on every router while the suspect e is in flight to w.
func (x *quarantine) track(l *shard, e *broker.Entry, w *worker) {
	x.inFlight[e] = w
	w.suspect.renew(l.now)
	if err := l.s.bulk.Publish(subjectSuspect, []byte(w.id+" "+l.s.o.Instance)); err != nil {
		l.s.log.Debug("failed to announce a suspect delivery", "worker", w.id, "error", err)
	}
}

// remove takes e out of q's deferred suspects and reports whether it was one.
func (x *quarantine) remove(q *queue, e *broker.Entry) bool {
	i := slices.Index(x.deferred[q], e)
	if i < 0 {
		return false
	}
	x.deferred[q] = slices.Delete(x.deferred[q], i, i+1)
	if len(x.deferred[q]) == 0 {
		delete(x.deferred, q)
	}
	return true
}

// requeue returns all of q's deferred suspects to its ready entries.
func (x *quarantine) requeue(q *queue) {
	for _, e := range x.deferred[q] {
		q.ready.push(e)
		q.shard.wake(q)
	}
	delete(x.deferred, q)
}

// tick releases or renews reservations and retries one deferred suspect per queue.
func (x *quarantine) tick(l *shard) {
	for e, w := range x.inFlight {
		if d, ok := e.Slot.(*delivery); !ok || d.stage != running && d.stage != overdue {
			delete(x.inFlight, e)
			w.suspect.release(l.now)
			x.retryAt = l.now
		} else if l.now >= x.renewAt {
			x.track(l, e, w)
		}
	}
	if l.now >= x.renewAt {
		x.renewAt = l.now + suspectRenewal
	}
	if len(x.deferred) == 0 || l.now < x.retryAt {
		return
	}
	x.scheduleRetry(l.now)
	for q, entries := range x.deferred {
		// The message with the fewest lost workers is the most likely to succeed.
		e := slices.MinFunc(entries, func(a, b *broker.Entry) int { return cmp.Compare(a.Vanished, b.Vanished) })
		x.remove(q, e)
		q.ready.push(e)
		l.wake(q)
	}
}

func (x *quarantine) scheduleRetry(now int64) {
	x.retryAt = now + suspectPoll/2 + rand.Int64N(suspectPoll) //nolint:gosec // jitter
}

// next returns the time at which tick is due.
func (x *quarantine) next(l *shard) int64 {
	switch {
	case len(x.deferred) > 0:
		return x.retryAt
	case len(x.inFlight) > 0:
		return x.renewAt
	default:
		return l.now + int64(idle)
	}
}
