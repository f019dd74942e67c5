package client

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Snooze returns an error that postpones a message. When a Handler or a job's function returns it, the message is
// delivered again after d, as the same attempt. The mesh uses at least 100 ms and at most one year. A message can be
// snoozed any number of times, and keeps its position in a FIFO group. Follow-ups are dropped.
//
// If the mesh is too old to snooze, the worker logs a warning, keeps the message for d or half of its remaining
// timeout, whichever is shorter, and then requeues it.
func Snooze(d time.Duration) error { return snoozeError{d} }

type snoozeError struct{ delay time.Duration }

func (e snoozeError) Error() string { return "snoozed for " + e.delay.String() }

func isSnooze(err error) bool {
	_, ok := errors.AsType[snoozeError](err)
	return ok
}

// snoozed returns the settlement for an error that wraps a snoozeError.
func snoozed(err error) settlement {
	e, _ := errors.AsType[snoozeError](err)
	return settlement{outcome: protocol.Snoozed, text: errorText(err.Error()), after: e.delay}
}

// snoozeLocally replaces an outcome that the mesh would count as an incomplete delivery, and finally dead-letter.
func (w *Worker) snoozeLocally(ctx context.Context, d *Delivery, end settlement) settlement {
	if end.outcome == protocol.Incompatible {
		w.logFailure(ctx, d, end)
		end.after = incompatibleHold
	}
	w.deliveryLogger(ctx, d).WarnContext(ctx, "the mesh cannot snooze until its upgrade is finalized; keeping the message in this worker, and then requeuing it")
	if !d.deadline.IsZero() {
		end.after = min(end.after, time.Until(d.deadline)/2)
	}
	waiting, cancel := context.WithTimeout(ctx, end.after)
	defer cancel()
	<-waiting.Done()
	return requeued(end.text)
}
