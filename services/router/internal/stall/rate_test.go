package stall

import (
	"errors"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestRateLimit_IsNoStall(t *testing.T) {
	for _, limits := range []wire.RateLimits{{RateLimit: "1/1h"}, {GroupRateLimit: "1/1h"}} {
		f, sub := newFixture(t), shardtest.FIFO("q", "")
		sub.Stored.RateLimit, sub.Stored.GroupRateLimit = limits.RateLimit, limits.GroupRateLimit
		f.remote(sub)
		f.Enqueue("q", 1, "a")
		f.Enqueue("q", 1, "b")
		f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
			c.Source.MarkOutstanding(e)
			c.Source.RecordDispatch(e, m)
			c.Source.MarkFinished(e)
			e.Queue.Live--
		})
		q := f.Queues.Lookup("q")
		q.StalledFor(f.Clock.Now)
		f.Advance(time.Hour)
		shardtest.Equal(t, "cause during the wait", f.cause(), "")
		shardtest.Equal(t, "time at the head", q.StalledFor(f.Clock.Now), 0)
		if limits.GroupRateLimit != "" {
			f.spillErr = errors.New("no space")
			shardtest.Equal(t, "cause if the group cannot be spilled", f.cause(), wire.StallPrefetchFull)
			f.spillErr = nil
		}
		f.Advance(time.Minute)
		f.Queues.ReleaseThrottled()
		shardtest.Equal(t, "stalled if nothing is delivered after the wait", f.cause() != "", true)
	}
}
