package remote

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

func (f *fixture) publish(body string, queues ...string) {
	p := broker.Publish{Topic: "t", Message: &broker.Message{Body: []byte(body)}}
	for _, queue := range queues {
		p.To = append(p.To, broker.Copy{Queue: queue})
	}
	if err := f.Publish(p); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantWritten(want string) {
	f.t.Helper()
	var got []byte
	for _, w := range f.conn.written {
		got = append(got, w.Message.Body...)
	}
	if string(got) != want {
		f.t.Fatalf("got written messages %q, want %q", got, want)
	}
}

func (f *fixture) wantRepaired(q *fakeQueue) {
	f.t.Helper()
	if warnings := f.host.Warnings.Warnings(); !q.exists || len(warnings) != 1 {
		f.t.Fatalf("got exists = %v and warnings %q, want the queue and one warning", q.exists, warnings)
	}
}

func TestVerify_RepairsBeforePublishAfterReconnect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		q := f.addQueue("q")
		q.exists = false
		f.conn.epoch++
		f.publish("1", "q")
		f.wantWritten("")
		f.advance(0)
		f.wantWritten("1")
		f.wantRepaired(q)
		f.advance(warningDuration)
		if got := f.host.Warnings.Warnings(); len(got) != 0 {
			t.Errorf("got warnings %q, want them expired", got)
		}
	})
}

func TestVerify_RepairsBusyQueueInBackground(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		q := f.addQueue("q")
		f.publish("1", "q")
		f.advance(verifyInterval)
		q.exists = false
		f.publish("2", "q")
		f.wantWritten("12")
		f.advance(verifyInterval)
		f.wantRepaired(q)
	})
}

func TestVerify_ChecksIdleQueueOnPublishAndKeepsOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		idle := f.addQueue("idle")
		idle.exists = false
		f.advance(time.Hour)
		if idle.verified != 0 {
			t.Errorf("got %d checks of an idle queue, want 0", idle.verified)
		}
		f.addQueue("fresh")
		f.publish("1", "idle", "fresh")
		f.publish("2", "fresh")
		f.wantWritten("")
		f.advance(0)
		f.wantWritten("12")
		f.wantRepaired(idle)
	})
}

func TestVerify_FailureRefusesPublish(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		q := f.addQueue("q")
		q.verifyErr = ErrUnconfirmed
		f.conn.epoch++
		f.publish("1", "q")
		f.advance(0)
		q.verifyErr = nil
		f.publish("2", "q")
		f.advance(0)
		f.wantWritten("2")
		if f.shard.refused != 1 {
			t.Errorf("got %d refused publishes, want 1", f.shard.refused)
		}
	})
}

func TestVerify_BlockedPublishesCountTowardsBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.addQueue("q")
		f.conn.epoch++
		p := broker.Publish{Queue: "q", Message: &broker.Message{Body: make([]byte, maxBacklog/64)}}
		for range 64 {
			if err := f.Publish(p); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.Publish(p); !errors.Is(err, errOverload) {
			t.Errorf("during verification: got %v, want %v", err, errOverload)
		}
		f.advance(0)
		if err := f.Publish(p); err != nil || f.blockedBytes != 0 {
			t.Errorf("after verification: got %v and %d blocked bytes, want nil and 0", err, f.blockedBytes)
		}
	})
}
