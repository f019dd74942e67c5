package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func (f *fixture) wantCopies(session *fakeSession, written, acknowledged int) {
	f.t.Helper()
	if len(f.conn.written) != written || session.acknowledged != acknowledged {
		f.t.Fatalf("got %d copies written and %d originals acknowledged, want %d and %d", len(f.conn.written), session.acknowledged, written, acknowledged)
	}
}

// forEachCopy runs test twice: after d was rewritten to the broker for a retry, and after it was
// rewritten as a dead letter. In both cases the broker has not yet confirmed the write.
func forEachCopy(t *testing.T, d driver.Delivery, test func(f *fixture, session *fakeSession)) {
	t.Helper()
	t.Parallel()
	for name, write := range map[string]func(broker.RemoteStore, *broker.Entry, message.Meta) bool{"Retry": broker.RemoteStore.Retry, "DeadLetter": broker.RemoteStore.DeadLetter} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.addQueue("q")
				session := f.deliver(d)
				want(f, "first copy accepted", write(f, f.shard.entry, message.Meta{Attempt: 2}), true)
				want(f, "second copy accepted", write(f, f.shard.entry, message.Meta{Attempt: 2}), false)
				f.advance(0)
				f.wantCopies(session, 1, 0)
				want(f, "copy number", f.conn.written[0].Copy, 1)
				f.wantEvents("arrived")
				test(f, session)
			})
		})
	}
}

func TestCopy_KeepsOriginalUntilConfirmed(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		failures := []error{driver.ErrUnconfirmed, driver.ErrNotWritten, driver.ErrRejected, driver.ErrUnroutable}
		for i, err := range failures {
			f.finish(i, err)
			f.advance(copyRetryDelay)
			f.wantCopies(session, i+2, 0)
			f.wantEvents()
		}
		f.finish(len(failures), nil)
		f.advance(copyRetryDelay)
		f.wantCopies(session, len(failures)+1, 1)
		f.wantEvents("started", "done")
	})
}

func TestCopy_IsResentAfterConnectionLoss(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		f.lose(session)
		f.finish(0, driver.ErrUnconfirmed)
		f.advance(copyRetryDelay)
		session = f.deliver(own(1))
		f.wantCopies(session, 2, 0)
		f.wantEvents("lost", "leaving") // the handler does not run again
		want(f, "Resent", f.conn.written[1].Resent, true)
		want(f, "attempt", f.conn.written[1].Meta.Attempt, 2)
		f.finish(1, nil)
		f.wantCopies(session, 2, 1)
		f.wantEvents("started", "done")
	})
}

func TestCopy_LateConfirmationSettlesRedelivery(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, first *fakeSession) {
		f.lose(first)
		second := f.deliver(own(1))
		f.advance(time.Hour)
		f.wantCopies(second, 1, 0)
		f.finish(0, nil)
		f.wantCopies(first, 1, 0)
		f.wantCopies(second, 1, 1)
		f.wantEvents("started", "done")
	})
}

func TestCopy_IgnoresDuplicateConfirmation(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		for _, err := range []error{nil, nil, driver.ErrUnconfirmed} {
			f.finish(0, err)
		}
		f.advance(copyRetryDelay)
		f.wantCopies(session, 1, 1)
		f.wantEvents("started", "done")
	})
}

func TestCopy_AbortsForLostExternalMessage(t *testing.T) {
	forEachCopy(t, driver.Delivery{Message: &message.Message{}}, func(f *fixture, session *fakeSession) {
		f.lose(session)
		f.finish(0, driver.ErrUnconfirmed)
		f.advance(copyRetryDelay)
		f.wantCopies(session, 1, 0)
		f.wantEvents("aborted", "lost")
	})
}

func TestCopy_ScansForDuplicatesOnlyAfterResentDeadLetter(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.deliver(own(1))
		f.DeadLetter(f.shard.entry, message.Meta{})
		f.advance(0)
		f.finish(0, nil)
		f.advance(dedupDelay)
		want(f, "scans after a clean write", q.deduped, 0)
		f.deliver(own(2))
		f.DeadLetter(f.shard.entry, message.Meta{})
		f.advance(0)
		f.finish(1, driver.ErrUnconfirmed)
		f.advance(copyRetryDelay)
		f.finish(2, nil)
		f.advance(dedupDelay)
		want(f, "scans after a repeated write", q.deduped, 1)
	})
}

func TestCopy_PersistsHoldingQueueFirstAndAvoidsConflicts(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.delay, q.foreign, f.ledger.stalled = 100, 100, true
		session := f.deliver(own(1))
		f.Retry(f.shard.entry, message.Meta{})
		f.advance(2 * copyRetryDelay)
		f.wantCopies(session, 0, 0)
		f.ledger.stalled = false
		f.advance(copyRetryDelay)
		f.wantCopies(session, 1, 0)
		want(f, "delay", f.conn.written[0].Delay, 101)
		f.failOver()
		f.DeleteQueue("q")
		f.advance(0)
		want(f, "holding queues left by the next owner", len(q.holdings), 0)
	})
}

func TestCopy_IsPendingWithItsErrorUntilConfirmed(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.deliver(own(1))
		f.DeadLetter(f.shard.entry, message.Meta{})
		f.advance(0)
		f.finish(0, driver.ErrRejected)
		want(f, "pending copies", f.Activity("q").PendingCopies, 1)
		want(f, "error", f.Activity("q").CopyErr, driver.ErrRejected)
		f.advance(copyRetryDelay)
		f.finish(1, nil)
		want(f, "pending copies after the confirmation", f.Activity("q").PendingCopies, 0)
		want(f, "error after the confirmation", f.Activity("q").CopyErr, nil)
	})
}

func TestCopy_IsInTransitUntilItArrives(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q").delay = 1000
		f.deliver(own(1))
		f.Retry(f.shard.entry, message.Meta{})
		f.advance(0)
		f.finish(0, nil)
		want(f, "in transit", f.InTransit("q"), 1)
		want(f, "transit time before the copy is due", f.Activity("q").Transit, 0)
		f.advance(time.Second)
		want(f, "transit time once it is due", f.Activity("q").Transit, time.Minute)
		retry := own(1)
		retry.Copy = 1
		f.deliver(retry)
		want(f, "in transit after its arrival", f.InTransit("q"), 0)
		f.wantEvents("arrived", "started", "done", "arrived")
	}, func(i *driver.Info) { i.MaxTransit = time.Minute })
}

func TestCopy_FailsInsteadOfDroppingHeaders(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		d := own(1)
		d.Message.Headers = map[string][]string{"small": {"1"}, "large": {"1234"}}
		f.conn.maxHeaders = 1
		session := f.deliver(d)
		want(f, "retry accepted", f.Retry(f.shard.entry, message.Meta{}), false)
		want(f, "dead letter accepted", f.DeadLetter(f.shard.entry, message.Meta{}), false)
		f.advance(0)
		f.wantCopies(session, 0, 0)
	})
}

func TestCopy_WidensWindowWhileOverdue(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		f.Demand("q", broker.Demand{Window: 10})
		q := f.conn.queues["q"]
		f.advance(overdueCheckDelay)
		want(f, "window while the copy is recent", q.window, 10)
		f.advance(overdueCheckDelay)
		want(f, "window while the copy is overdue", q.window, 11)
		f.Demand("q", broker.Demand{Window: 10, FIFO: true})
		want(f, "window of a FIFO queue", q.window, 10)
		f.Demand("q", broker.Demand{Window: 10})
		f.finish(0, nil)
		f.advance(overdueCheckDelay)
		want(f, "window after the confirmation", q.window, 10)
		f.wantCopies(session, 1, 1)
	})
}

func TestSpillError_IsReportedUntilFailover(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.SetSpillError("q", driver.ErrRejected)
		want(f, "warnings", len(f.broker.Health().Warnings), 1)
		f.failOver()
		want(f, "warnings after the failover", len(f.broker.Health().Warnings), 0)
	})
}

func TestKeptMessage_IsReportedUntilSettled(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		wantState := func(when string, warnings int) {
			t.Helper()
			f.Demand("q", broker.Demand{Window: 1})
			want(f, "warnings "+when, len(f.broker.Health().Warnings), warnings)
			want(f, "window "+when, f.conn.queues["q"].window, 1+warnings)
		}
		f.deliver(own(1))
		f.Return(f.shard.entry, message.Meta{Attempt: 1, Due: broker.DueKept})
		f.advance(0)
		wantState("while it is kept", 1)
		f.failOver()
		wantState("before the redelivery", 0)
		f.deliver(own(1))
		wantState("after the redelivery", 1)
		f.Settle(f.shard.entry, ledger.Discarded)
		wantState("after it is discarded", 0)
	})
}
