package router

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func testConsumer(n int) *consumer {
	return newConsumer(newQueue("q", &shard{placement: &brokerpool.Placement{}}), &workers.Worker{ID: "w"}, protocol.Subscription{ID: "s", Concurrency: n})
}

func TestConsumer_BacksOffExponentially(t *testing.T) {
	c := testConsumer(10)
	now := int64(0)
	if !c.hasCapacity(now) {
		t.Fatal("new consumer has no capacity")
	}
	var backoffs []int64
	for range 10 {
		c.backOff(now)
		if c.hasCapacity(now) {
			t.Fatal("consumer has capacity during its backoff")
		}
		backoffs = append(backoffs, c.backoffUntil-now)
		now = c.backoffUntil
		if !c.hasCapacity(now) {
			t.Fatal("consumer has no capacity after its backoff")
		}
		c.inFlight = 1
		if c.hasCapacity(now) {
			t.Fatal("consumer accepts a second delivery during probation")
		}
		c.inFlight = 0
	}
	for i, r := range backoffs {
		if r > int64(maxConsumerBackoff) || i > 0 && r < backoffs[i-1] {
			t.Fatalf("backoffs = %v, want non-decreasing values up to the maximum", backoffs)
		}
	}
	c.inFlight = 1
	c.resetBackoff()
	if !c.hasCapacity(now) || c.backoffs != 0 {
		t.Error("consumer is still limited after resetBackoff")
	}
}

func TestConsumer_BacksOffOncePerBurst(t *testing.T) {
	c := testConsumer(10)
	for range 10 {
		c.backOff(5)
	}
	if c.backoffs != 1 {
		t.Errorf("got %d backoffs for one burst, want 1", c.backoffs)
	}
}

func TestPickConsumer_RoundRobin(t *testing.T) {
	q := newQueue("q", &shard{placement: &brokerpool.Placement{}})
	var cs []*consumer
	for range 3 {
		c := testConsumer(2)
		c.queue = q
		q.attach(c)
		cs = append(cs, c)
	}
	cs[1].Draining = true
	for range 4 {
		c := q.pickConsumer(0)
		if c == nil || c == cs[1] {
			t.Fatal("picked no consumer or the draining one")
		}
		c.inFlight++
	}
	if cs[0].inFlight != 2 || cs[2].inFlight != 2 || q.pickConsumer(0) != nil {
		t.Errorf("got %d and %d in flight, want 2 each and no capacity left", cs[0].inFlight, cs[2].inFlight)
	}
	if q.totalConcurrency() != 4 {
		t.Errorf("total concurrency = %d, want 4", q.totalConcurrency())
	}
}
