package memory

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
)

func TestDriver(t *testing.T) {
	b := NewBroker(0)
	t.Cleanup(b.Close)
	link := b.NewLink()
	drivertest.Run(t, drivertest.Options{Adapter: Adapter(link), ReportsUnroutable: true, Disconnect: func(*testing.T) { link.Cut(0, 0) }})
}

func TestBroker_ActsLateAfterFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBroker(time.Millisecond)
		defer b.Close()
		faulty, healthy := &memoryDriver{link: b.NewLink()}, &memoryDriver{link: b.NewLink()}
		wantChange := func(fault string, before, after driver.Depth) {
			t.Helper()
			for _, want := range []driver.Depth{before, after} {
				if got, err := healthy.Depth(t.Context(), "q", nil); got != want || err != nil {
					t.Errorf("%s: got %+v (error %v), want %+v", fault, got, err, want)
				}
				<-time.After(time.Minute)
			}
		}

		b.SetCountLag(time.Minute)
		faulty.call(t.Context(), "q", func(q *queue) { q.add(record{}) })
		wantChange("lagging count", driver.Depth{}, driver.Depth{Ready: 1})

		s := &subscription{connection: faulty.link.connection()}
		faulty.call(t.Context(), "q", func(q *queue) {
			q.subscriptions = append(q.subscriptions, s)
			q.take(s, 1)
		})
		faulty.link.Cut(0, time.Minute)
		wantChange("late requeue", driver.Depth{Active: 1, Unacked: 1}, driver.Depth{Ready: 1})

		faulty.link.Stall(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if faulty.call(ctx, "q", func(q *queue) { q.records = nil }) == nil {
			t.Error("a request on a stalled link succeeded, want a timeout")
		}
		wantChange("late request", driver.Depth{Ready: 1}, driver.Depth{})
	})
}
