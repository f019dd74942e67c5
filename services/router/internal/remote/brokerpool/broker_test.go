package brokerpool

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// hungBroker is connected but never replies to a depth request.
type hungBroker struct{ broker.Remote }

func (hungBroker) Health() driver.Health { return driver.Health{} }

func (hungBroker) Depth(ctx context.Context, _ string, _ []int64) (driver.Depth, error) {
	<-ctx.Done()
	return driver.Depth{}, ctx.Err()
}

func TestCircuitBreaker_IgnoresNearlyExpiredRequests(t *testing.T) {
	for timeout, wantOpen := range map[time.Duration]bool{10 * time.Millisecond: false, shardenv.QueryTimeout: true} {
		synctest.Test(t, func(t *testing.T) {
			r := &Broker{Remote: hungBroker{}}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			if _, err := r.Depth(ctx, "q", nil); err == nil {
				t.Fatal("Depth succeeded, want an error")
			}
			if open := r.QueryError() != nil; open != wantOpen {
				t.Errorf("after a timeout of %v: open = %v, want %v", timeout, open, wantOpen)
			}
			r.breaker.record(nil)
			if err := r.QueryError(); err != nil {
				t.Errorf("after a successful request: got %v, want nil", err)
			}
		})
	}
}

// slowQueues never replies for the queues whose names start with "slow", and counts the other queries.
type slowQueues struct {
	hungBroker
	queries *atomic.Int64
}

func (b slowQueues) Depth(ctx context.Context, queue string, delays []int64) (driver.Depth, error) {
	if strings.HasPrefix(queue, "slow") {
		return b.hungBroker.Depth(ctx, queue, delays)
	}
	<-time.After(time.Millisecond)
	return driver.Depth{Ready: b.queries.Add(1)}, nil
}

func TestDepth_NamesSlowQueueOfResponsiveBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &Broker{Remote: slowQueues{queries: new(atomic.Int64)}}
		ctx, cancel := context.WithTimeout(t.Context(), shardenv.QueryTimeout)
		defer cancel()
		if _, err := b.Depth(ctx, "healthy", nil); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Millisecond)
		if _, err := b.Depth(ctx, "slow", nil); err == nil || !strings.Contains(err.Error(), "for queue slow") {
			t.Errorf("got %v, want an error that names the queue", err)
		}
	})
}

func TestDepthCache_SlowQueuesDoNotStarveHealthyQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 3 * shardenv.MaxConcurrentQueries
		var cache DepthCache
		b, now := &Broker{Remote: slowQueues{queries: new(atomic.Int64)}}, clock.New()
		targets := []DepthTarget{{Broker: b, QueueName: "healthy"}}
		cache.Refresh(t.Context(), now, targets)
		for i := range slow {
			targets = slices.Insert(targets, 0, DepthTarget{Broker: b, QueueName: "slow" + strconv.Itoa(i)})
		}
		var second int64
		for round := range 4 {
			began := now.Now()
			cache.Refresh(t.Context(), now, targets)
			if got := cache.Get("", "healthy"); !got.Fresh || got.PolledAt < began || b.QueryError() != nil {
				t.Errorf("round %d: got %+v and the broker error %v, want a new sample", round, got, b.QueryError())
			}
			if took := time.Duration(now.Now() - began); round > 0 && took > shardenv.QueryTimeout+time.Second {
				t.Errorf("round %d: took %v, want about %v", round, took, shardenv.QueryTimeout)
			}
			if round == 1 {
				second = began
			}
		}
		for _, q := range targets[:slow] {
			if got := cache.Get("", q.QueueName); got.Err == nil || got.PolledAt < second {
				t.Errorf("%s: got %+v, want a repeated query and its error", q.QueueName, got)
			}
		}
	})
}
