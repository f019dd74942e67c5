package delivery

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const inFlightRetryInterval = 500 * time.Millisecond

// Recovery prevents duplicate deliveries after a failover. Dispatches are not persisted, so a
// shard's new owner does not know which messages are in flight. It asks each worker for a report of
// its running deliveries and holds back the messages replayed from the log until the reports
// arrive. Newly published messages are not held back. A handler that is running during a restart
// therefore runs only once.
type Recovery struct {
	Clock   *clock.Tick
	Queues  *queue.Table
	Jobs    *queue.JobRouter
	Auditor *Auditor
	// IsConnected reports whether the router is connected to NATS. If it is nil, the router always is.
	IsConnected func() bool

	began        int64
	waitingSince int64 // start of the period in which workers could report
	pending      []*queue.Queue
	reported     map[*workers.Worker]bool
	retryAt      map[*workers.Worker]int64 // when to repeat the request
}

// Begin starts the recovery of the queues that hold replayed entries.
func (rec *Recovery) Begin() {
	rec.began, rec.waitingSince = rec.Clock.Now, rec.Clock.Now
	rec.reported, rec.retryAt = make(map[*workers.Worker]bool), make(map[*workers.Worker]int64)
	for _, q := range rec.Queues.All() {
		if q.IsRecovering() {
			rec.pending = append(rec.pending, q)
		}
	}
}

// Tick requests the missing reports and releases each queue whose workers have all reported.
func (rec *Recovery) Tick() {
	if len(rec.pending) == 0 {
		return
	}
	if rec.IsConnected != nil && !rec.IsConnected() { // no worker can report, and each needs time to reconnect
		rec.waitingSince = rec.Clock.Now
	}
	kept := rec.pending[:0]
	for _, q := range rec.pending {
		if rec.pollWorkers(q) {
			q.FinishRecovery()
			continue
		}
		kept = append(kept, q)
	}
	rec.pending = kept
	if len(kept) == 0 {
		rec.pending, rec.reported, rec.retryAt = nil, nil, nil
	}
}

// pollWorkers reports whether every worker of q has sent its in-flight report or exceeded its liveness timeout, and
// requests the missing reports. A queue without workers waits for the default timeout, because they may be about to
// reconnect.
func (rec *Recovery) pollWorkers(q *queue.Queue) bool {
	if !q.IsRecovering() {
		return true
	}
	polled := rec.Jobs.WorkersOf(q)
	waited := rec.Clock.Now - rec.waitingSince
	all := len(polled) > 0 && rec.Queues.WorkersLoaded || waited >= workers.Timeout
	for _, w := range polled {
		if rec.reported[w] || waited >= w.LivenessTimeout() {
			continue
		}
		all = false
		if rec.Clock.Now >= rec.retryAt[w] {
			rec.retryAt[w] = rec.Clock.Now + int64(inFlightRetryInterval)
			rec.Auditor.requestReport(w)
		}
	}
	return all
}

// HandleReport applies the in-flight report m from the worker with the given id. requested is the
// clock time at which the report was requested.
func (rec *Recovery) HandleReport(id string, requested int64, m *nats.Msg) {
	if requested < rec.began {
		return // this router requested it when it last owned the shard, and may have sent more deliveries since
	}
	if w := rec.Auditor.applyReport(id, requested, m); w != nil && len(rec.pending) > 0 {
		rec.reported[w] = true
	}
}

// NextDeadline returns when Tick must run next.
func (rec *Recovery) NextDeadline() int64 {
	if len(rec.pending) == 0 {
		return clock.Never
	}
	return rec.Clock.Now + int64(inFlightRetryInterval) - (rec.Clock.Now-rec.waitingSince)%int64(inFlightRetryInterval)
}
