package remote

import (
	"errors"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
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

func (f *fixture) wantRepaired(q *fakeQueue) {
	f.t.Helper()
	if warnings := f.broker.Health().Warnings; !q.exists || len(warnings) != 1 {
		f.t.Fatalf("got exists = %v and warnings %q, want the queue and one warning", q.exists, warnings)
	}
}

func TestVerify_RepairsBeforePublishAfterReconnect(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.exists = false
		f.conn.epoch++
		f.publish("1", "q")
		f.wantWritten("")
		f.advance(0)
		f.wantWritten("1")
		f.wantRepaired(q)
		f.advance(warningDuration)
		if got := f.broker.Health().Warnings; len(got) != 0 {
			f.t.Errorf("got warnings %q, want them expired", got)
		}
	})
}

func TestVerify_RepairsBusyQueueInBackground(t *testing.T) {
	run(t, func(f *fixture) {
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
	run(t, func(f *fixture) {
		idle := f.addQueue("idle")
		idle.exists = false
		f.advance(time.Hour)
		if idle.verified != 0 {
			f.t.Errorf("got %d checks of an idle queue, want 0", idle.verified)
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
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.err = driver.ErrUnconfirmed
		f.conn.epoch++
		f.publish("1", "q")
		f.advance(0)
		q.err = nil
		f.publish("2", "q")
		f.advance(0)
		f.wantWritten("2")
		f.wantEvents(string(protocol.CodeOf(protocol.AsError(driver.ErrUnconfirmed))))
	})
}

func TestVerify_BlockedPublishesCountTowardsBacklog(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.conn.epoch++
		p := broker.Publish{Queue: "q", Message: &broker.Message{Body: make([]byte, maxBacklog/64)}}
		for range 64 {
			if err := f.Publish(p); err != nil {
				f.t.Fatal(err)
			}
		}
		if err := f.Publish(p); !errors.Is(err, errOverload) {
			f.t.Errorf("during verification: got %v, want %v", err, errOverload)
		}
		f.advance(0)
		store, _ := f.RemoteStore.(*queueStore)
		if err := f.Publish(p); err != nil || store.blockedBytes != 0 {
			f.t.Errorf("after verification: got %v and %d blocked bytes, want nil and 0", err, store.blockedBytes)
		}
	})
}
