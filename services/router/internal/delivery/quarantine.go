package delivery

import (
	"log/slog"
	"math/rand/v2"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Quarantine delivers a shard's suspects one at a time per worker, so that a crash is not charged
// to the same set of messages until all are dead-lettered. Other messages pass a deferred suspect,
// except those of its FIFO group.
type Quarantine struct {
	Clock *clock.Tick
	Log   *slog.Logger
	// Instance is the name of this router.
	Instance string
	Queues   *queue.Table
	// Send publishes data and does not retain it.
	Send func(subject string, data []byte) error

	inFlight map[*broker.Entry]*workers.Worker
	retryAt  int64
	renewAt  int64
}

// admit reports whether the suspect e may be delivered to c now. If not, it defers e.
func (qt *Quarantine) admit(e *broker.Entry, c *queue.Consumer) bool {
	if c.Worker.Suspect.Reserve(qt.Clock.Now) {
		return true
	}
	if !qt.Queues.HasSuspects() {
		qt.scheduleRetry(qt.Clock.Now)
	}
	qt.Queues.DeferSuspect(c.Source, e)
	return false
}

// track reserves w's slot on every router while the suspect e is in flight to w.
func (qt *Quarantine) track(e *broker.Entry, w *workers.Worker) {
	if qt.inFlight == nil {
		qt.inFlight = make(map[*broker.Entry]*workers.Worker)
	}
	qt.inFlight[e] = w
	w.Suspect.Renew(qt.Clock.Now)
	if err := qt.Send(workers.SubjectSuspect, []byte(w.ID+" "+qt.Instance)); err != nil {
		qt.Log.Debug("failed to announce a suspect delivery", "worker", w.ID, "error", err)
	}
}

// Tick releases or renews reservations and retries one deferred suspect per queue.
func (qt *Quarantine) Tick() {
	for e, w := range qt.inFlight {
		if d, ok := DeliveryOf(e); !ok || d.stage != stageRunning && d.stage != stageOverdue {
			delete(qt.inFlight, e)
			w.Suspect.Release(qt.Clock.Now)
			qt.retryAt = qt.Clock.Now
		} else if qt.Clock.Now >= qt.renewAt {
			qt.track(e, w)
		}
	}
	if qt.Clock.Now >= qt.renewAt {
		qt.renewAt = qt.Clock.Now + workers.SuspectRenewal
	}
	if !qt.Queues.HasSuspects() || qt.Clock.Now < qt.retryAt {
		return
	}
	qt.scheduleRetry(qt.Clock.Now)
	qt.Queues.RetrySuspects()
}

func (qt *Quarantine) scheduleRetry(now int64) {
	qt.retryAt = now + workers.SuspectPoll/2 + rand.Int64N(workers.SuspectPoll) //nolint:gosec // jitter
}

// NextDeadline returns the time at which tick is due.
func (qt *Quarantine) NextDeadline() int64 {
	switch {
	case qt.Queues.HasSuspects():
		return qt.retryAt
	case len(qt.inFlight) > 0:
		return qt.renewAt
	default:
		return clock.Never
	}
}
