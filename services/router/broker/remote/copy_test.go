package remote

import (
	"testing"
	"testing/synctest"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// deliver delivers the same message from queue "q" in a new session.
func (f *fixture) deliver() *fakeSession {
	session := &fakeSession{}
	sink{f.Store, f.queues["q"]}.Arrived(session, []Delivery{{Message: &broker.Message{}, Own: true}})
	f.advance(0)
	return session
}

func (f *fixture) wantCopies(session *fakeSession, written, acknowledged int) {
	f.t.Helper()
	if len(f.conn.written) != written || session.acknowledged != acknowledged || f.shard.left != acknowledged {
		f.t.Fatalf("got %d copies written, %d originals acknowledged and %d handed over; want %d, %d and %[5]d",
			len(f.conn.written), session.acknowledged, f.shard.left, written, acknowledged)
	}
}

// forEachCopy runs test with an unconfirmed retry copy and with an unconfirmed dead letter.
func forEachCopy(t *testing.T, test func(f *fixture, session *fakeSession)) {
	t.Helper()
	for name, kind := range map[string]Kind{"Retry": KindRetry, "DeadLetter": KindDeadLetter} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.addQueue("q")
				session := f.deliver()
				f.copy(f.shard.entry, broker.Meta{Attempt: 2}, kind)
				f.advance(0)
				f.wantCopies(session, 1, 0)
				test(f, session)
			})
		})
	}
}

func TestCopy_KeepsOriginalUntilConfirmed(t *testing.T) {
	t.Parallel()
	forEachCopy(t, func(f *fixture, session *fakeSession) {
		failures := []error{ErrUnconfirmed, ErrNotWritten, ErrRejected, ErrUnroutable}
		for i, err := range failures {
			f.conn.written[i].Done(err)
			f.advance(copyRetryDelay)
			f.wantCopies(session, i+2, 0)
		}
		f.conn.written[len(failures)].Done(nil)
		f.advance(copyRetryDelay)
		f.wantCopies(session, len(failures)+1, 1)
	})
}

func TestCopy_IsResentAfterConnectionLoss(t *testing.T) {
	t.Parallel()
	forEachCopy(t, func(f *fixture, session *fakeSession) {
		f.onSessionLost(session)
		f.conn.written[0].Done(ErrUnconfirmed)
		f.advance(copyRetryDelay)
		session = f.deliver()
		f.wantCopies(session, 2, 0)
		second := f.conn.written[1]
		if !second.Resent || f.shard.arrived != 1 {
			f.t.Errorf("got Resent = %v after %d deliveries, want true after 1", second.Resent, f.shard.arrived)
		}
		second.Done(nil)
		f.advance(0)
		f.wantCopies(session, 2, 1)
	})
}
