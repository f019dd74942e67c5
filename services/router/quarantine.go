package router

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// isSuspect reports whether e has lost so many workers that it may be crashing them.
func isSuspect(e *broker.Entry) bool { return e.WorkerLost >= protocol.SuspectThreshold }

// quarantine delivers a shard's suspects one at a time per worker, so that a crash
// is not charged to the same set of messages until all are dead-lettered. Other
// messages pass a deferred suspect, except those of its FIFO group.
type quarantine struct {
	deferred map[*queue][]*broker.Entry
	inFlight map[*broker.Entry]*workers.Worker
	retryAt  int64 // clock.Clock
	renewAt  int64 // clock.Clock
}

func newQuarantine() quarantine {
	return quarantine{deferred: make(map[*queue][]*broker.Entry), inFlight: make(map[*broker.Entry]*workers.Worker)}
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
func (qt *quarantine) track(sh *shard, e *broker.Entry, w *workers.Worker) {
	qt.inFlight[e] = w
	w.Suspect.Renew(sh.now)
	if err := sh.env.conn.Publish(workers.SubjectSuspect, []byte(w.ID+" "+sh.env.instance)); err != nil {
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
		qt.renewAt = sh.now + workers.SuspectRenewal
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
	qt.retryAt = now + workers.SuspectPoll/2 + rand.Int64N(workers.SuspectPoll) //nolint:gosec // jitter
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
