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
	// Qworkers_SubjectSuspect carries "<worker id> <router instance>" while that router
	// has a suspect in flight to that worker.
	Qworkers_SubjectSuspect = protocol.SubjectEvent + "router.suspect"

	Qworkers_SuspectRenewal = int64(time.Second)
	suspectReservation      = 3 * Qworkers_SuspectRenewal
	Qworkers_SuspectPoll    = int64(100 * time.Millisecond) // mean interval between retries of a deferred suspect
)

// isSuspect reports whether e has lost so many workers that it may be crashing them.
func isSuspect(e *broker.Entry) bool { return e.WorkerLost >= protocol.SuspectThreshold }

// Qworkers_SuspectSlot limits a worker to one suspect across all shards. A reservation
// expires unless it is renewed, so a closed shard or dead router cannot keep it.
type Qworkers_SuspectSlot struct {
	until atomic.Int64 // Service.clock; 0 before the first reservation
}

// reserve takes the slot if it is free. The first call always fails: all routers
// learn of a new worker at once, and their randomized retries let one router's
// announcement arrive before another router delivers.
func (s *Qworkers_SuspectSlot) Reserve(now int64) bool {
	s.until.CompareAndSwap(0, now+Qworkers_SuspectPoll/2)
	until := s.until.Load()
	return now >= until && s.until.CompareAndSwap(until, now+suspectReservation)
}

func (s *Qworkers_SuspectSlot) Renew(now int64)   { s.until.Store(now + suspectReservation) }
func (s *Qworkers_SuspectSlot) Release(now int64) { s.until.Store(now) }

// suspectAnnouncements returns the handler that applies other routers' reservations.
func suspectAnnouncements(s *Service) nats.MsgHandler {
	return func(m *nats.Msg) {
		id, instance, _ := strings.Cut(string(m.Data), " ")
		if w := s.workers.Worker(id); w != nil && instance != s.opts.Instance {
			w.Suspect.Renew(s.clock(time.Now()))
		}
	}
}

// quarantine delivers a shard's suspects one at a time per worker, so that a crash
// is not charged to the same set of messages until all are dead-lettered. Other
// messages pass a deferred suspect, except those of its FIFO group.
type quarantine struct {
	deferred map[*queue][]*broker.Entry
	inFlight map[*broker.Entry]*Qworkers_Worker
	retryAt  int64 // Service.clock
	renewAt  int64 // Service.clock
}

func newQuarantine() quarantine {
	return quarantine{deferred: make(map[*queue][]*broker.Entry), inFlight: make(map[*broker.Entry]*Qworkers_Worker)}
}

// admit reports whether the suspect e may be delivered to c now. If not, it defers e.
func (qt *quarantine) admit(sh *shard, e *broker.Entry, c *consumer) bool {
	if c.worker.Suspect.Reserve(sh.now) {
		return true
	}
	if len(qt.deferred) == 0 {
		qt.scheduleRetry(sh.now)
	}
	e.OwnerState = nil // the body is read again for the next delivery
	qt.deferred[c.queue] = append(qt.deferred[c.queue], e)
	return false
}

// track reserves w's slot on every router while the suspect e is in flight to w.
func (qt *quarantine) track(sh *shard, e *broker.Entry, w *Qworkers_Worker) {
	qt.inFlight[e] = w
	w.Suspect.Renew(sh.now)
	if err := sh.env.conn.Publish(Qworkers_SubjectSuspect, []byte(w.ID+" "+sh.env.opts.Instance)); err != nil {
		sh.env.log.Debug("failed to announce a suspect delivery", "worker", w.ID, "error", err)
	}
}

// remove takes e out of q's deferred suspects and reports whether it was one.
func (qt *quarantine) remove(q *queue, e *broker.Entry) bool {
	i := slices.Index(qt.deferred[q], e)
	if i < 0 {
		return false
	}
	qt.deferred[q] = slices.Delete(qt.deferred[q], i, i+1)
	if len(qt.deferred[q]) == 0 {
		delete(qt.deferred, q)
	}
	return true
}

// requeue returns all of q's deferred suspects to its ready entries.
func (qt *quarantine) requeue(q *queue) {
	for _, e := range qt.deferred[q] {
		q.ready.push(e)
		q.shard.markDispatchable(q)
	}
	delete(qt.deferred, q)
}

// tick releases or renews reservations and retries one deferred suspect per queue.
func (qt *quarantine) tick(sh *shard) {
	for e, w := range qt.inFlight {
		if d, ok := e.OwnerState.(*delivery); !ok || d.stage != stageRunning && d.stage != stageOverdue {
			delete(qt.inFlight, e)
			w.Suspect.Release(sh.now)
			qt.retryAt = sh.now
		} else if sh.now >= qt.renewAt {
			qt.track(sh, e, w)
		}
	}
	if sh.now >= qt.renewAt {
		qt.renewAt = sh.now + Qworkers_SuspectRenewal
	}
	if len(qt.deferred) == 0 || sh.now < qt.retryAt {
		return
	}
	qt.scheduleRetry(sh.now)
	for q, entries := range qt.deferred {
		// The message with the fewest lost workers is the most likely to succeed.
		e := slices.MinFunc(entries, func(a, b *broker.Entry) int { return cmp.Compare(a.WorkerLost, b.WorkerLost) })
		qt.remove(q, e)
		q.ready.push(e)
		sh.markDispatchable(q)
	}
}

func (qt *quarantine) scheduleRetry(now int64) {
	qt.retryAt = now + Qworkers_SuspectPoll/2 + rand.Int64N(Qworkers_SuspectPoll) //nolint:gosec // jitter
}

// nextDeadline returns the time at which tick is due.
func (qt *quarantine) nextDeadline(sh *shard) int64 {
	switch {
	case len(qt.deferred) > 0:
		return qt.retryAt
	case len(qt.inFlight) > 0:
		return qt.renewAt
	default:
		return sh.now + int64(idleInterval)
	}
}
