package delivery

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// strayCheckInterval is the time between two checks of a stray's worker. Most handlers reply before the first one.
const strayCheckInterval = int64(500 * time.Millisecond)

// Strays tracks the handlers of executions that may outlive their deliveries, because their message was cancelled,
// settled by another worker or taken back by its broker. A stray ends when its handler replies or reaches its timeout, or
// when its worker no longer reports it or leaves the registry. The zero value is empty.
type Strays struct {
	byToken map[Token]*stray
	counts  map[uint32]int // by executionHash
	alarms  clock.Alarms[Token]
	changes uint64
}

// stray is one such handler. Times are clock.Clock values.
type stray struct {
	worker    *workers.Worker
	execution uint32 // see executionHash
	timeout   int64
	deadline  int64 // the latest time at which the handler can reach its timeout
	addedAt   int64
	reportAt  int64 // when the next report is due
	omittedAt int64 // when a report first omitted it, or 0

	releasePermits func() // see queue.Limiter.KeepPermits; may be nil
	// suspectedApplications holds the applications of its worker if the shard does not know the handler's route and group.
	suspectedApplications []string
}

// Count returns the number of an execution's strays.
func (ss *Strays) Count(execution string) int { return ss.counts[executionHash(execution)] }

// Changes returns a number that increases whenever the last stray of an execution ends.
func (ss *Strays) Changes() uint64 { return ss.changes }

// add tracks the handler of the delivery t, which was sent to w at the time sent or earlier.
func (ss *Strays) add(t Token, w *workers.Worker, execution uint32, sent, timeout, now int64) {
	if ss.byToken == nil {
		ss.byToken, ss.counts = make(map[Token]*stray), make(map[uint32]int)
	}
	timeout = min(timeout, math.MaxInt64/2)
	s := &stray{worker: w, execution: execution, timeout: timeout, deadline: sent + w.TimeoutGrace.Load() + timeout, addedAt: now}
	if previous := ss.byToken[t]; previous != nil {
		s.releasePermits = previous.releasePermits
	} else {
		ss.counts[execution]++
	}
	ss.byToken[t] = s
	ss.alarms.Set(t, min(s.deadline, now+strayCheckInterval))
}

// end removes the stray of the delivery t, if there is one.
func (ss *Strays) end(t Token) {
	if len(ss.byToken) == 0 { // every outcome gets here
		return
	}
	s := ss.byToken[t]
	if s == nil {
		return
	}
	delete(ss.byToken, t)
	ss.alarms.Remove(t)
	if s.releasePermits != nil {
		s.releasePermits()
	}
	ss.counts[s.execution]--
	if ss.counts[s.execution] == 0 {
		delete(ss.counts, s.execution)
		ss.changes++
	}
}

// poll ends the strays that have timed out or lost their worker. It returns the workers whose reports are due, at
// intervals that grow with the age of a stray.
func (ss *Strays) poll(registry Workers, now int64) (due map[*workers.Worker]bool) {
	for {
		t, ok := ss.alarms.TakeDue(now)
		if !ok {
			return due
		}
		s := ss.byToken[t]
		if now >= s.deadline || registry.Worker(s.worker.ID) != s.worker {
			ss.end(t)
			continue
		}
		ss.alarms.Set(t, min(s.deadline, now-now%strayCheckInterval+strayCheckInterval)) // aligned, so that strays share reports
		if now >= s.reportAt {
			if due == nil {
				due = make(map[*workers.Worker]bool)
			}
			due[s.worker], s.reportAt = true, now+min(now-s.addedAt, int64(auditInterval))
		}
	}
}

// applyReport applies the report that was requested from w at the given time. running holds the deliveries that it lists
// as running.
func (ss *Strays) applyReport(w *workers.Worker, running map[Token]bool, requested, now int64) {
	for t, s := range ss.byToken {
		switch {
		case s.worker != w, requested < s.addedAt:
		case running[t]:
			s.deadline, s.omittedAt = min(s.deadline, now+s.timeout), 0
		case s.omittedAt == 0: // see Auditor.confirmOmission
			s.omittedAt, s.reportAt = now, now
		case requested >= s.omittedAt+int64(recheckMargin):
			ss.end(t)
		}
	}
}

// watch makes the handler of d, a running delivery, a stray if it belongs to an execution.
func (tr *Tracker) watch(d *Delivery) {
	if execution := executionHash(scope.ExecutionOf(d.Queue.Name)); execution != 0 {
		tr.Strays.add(d.token, d.Consumer.Worker, execution, d.Started, d.timeout, tr.Clock.Now)
	}
}

// abandon is like watch for a delivery that is about to end. The stray keeps its permits of shared concurrency limits.
func (tr *Tracker) abandon(d *Delivery) {
	tr.watch(d)
	if s := tr.Strays.byToken[d.token]; s != nil && s.releasePermits == nil {
		s.releasePermits = d.Queue.Limiter.KeepPermits(d.Entry)
	}
}

// Watch makes the running handlers of an execution strays, and leaves their deliveries as they are.
func (tr *Tracker) Watch(execution string) {
	for d := range tr.running() {
		if scope.ExecutionOf(d.Queue.Name) == execution {
			tr.watch(d)
		}
	}
}
