package delivery

import (
	"log/slog"
	"math/rand/v2"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Quarantine isolates suspects: messages during whose deliveries several workers were lost, and
// which may be crashing them. Each worker receives one suspect at a time. Otherwise one poison
// message could get all the messages delivered with it dead-lettered. Other messages may overtake a
// waiting suspect, except those of its FIFO group.
type Quarantine struct {
	Clock *clock.Tick
	Log   *slog.Logger
	// Instance is the name of this router.
	Instance string
	Queues   *queue.Table
	Conn     shardenv.Conn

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

// track records that the suspect e is in flight to w, and notifies the other routers so that they
// send w no other suspect.
func (qt *Quarantine) track(e *broker.Entry, w *workers.Worker) {
	if qt.inFlight == nil {
		qt.inFlight = make(map[*broker.Entry]*workers.Worker)
	}
	qt.inFlight[e] = w
	w.Suspect.Renew(qt.Clock.Now)
	qt.announce(w, "")
}

// announce publishes the state of w's reservation. suffix is empty or workers.SuspectEnded.
func (qt *Quarantine) announce(w *workers.Worker, suffix string) {
	if err := qt.Conn.Publish(workers.SubjectSuspect, []byte(w.ID+" "+qt.Instance+suffix)); err != nil {
		qt.Log.Debug("failed to announce delivery of a message suspected of crashing workers", "worker", w.ID, "error", err)
	}
}

// Tick releases the workers whose suspect deliveries have ended, renews the reservations of the
// others, and retries one deferred suspect per queue.
func (qt *Quarantine) Tick() {
	for e, w := range qt.inFlight {
		if d, ok := DeliveryOf(e); !ok || d.stage != stageRunning && d.stage != stageOverdue {
			delete(qt.inFlight, e)
			w.Suspect.Release(qt.Clock.Now)
			qt.announce(w, workers.SuspectEnded)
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

// NextDeadline returns when Tick must run next.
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
