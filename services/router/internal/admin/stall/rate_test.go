package stall

import (
	"errors"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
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
			f.Fake.Remote.Refusal = errors.New("no space")
			shardtest.Equal(t, "cause if the group cannot be spilled", f.cause(), wire.StallPrefetchFull)
			f.Fake.Remote.Refusal = nil
		}
		f.Advance(time.Minute)
		f.Queues.ReleaseThrottled()
		shardtest.Equal(t, "stalled if nothing is delivered after the wait", f.cause() != "", true)
	}
}

func TestSharedRate_IsStallOnlyWithoutIssuer(t *testing.T) {
	const name = "/queue/run/r"
	for key, o := range map[string]protocol.QueueOptions{"*/r": {RateLimit: "1/1h"}, "groups/r": {GroupRateLimit: "1/1h"}} {
		f := newFixture(t)
		f.Subscribe("w", wire.Subscription{Queue: name})
		f.Queues.Stages.Replace(wire.Declarations{"*/r": {Applied: o}})
		f.Enqueue(name, 0, "a")
		f.Dispatch(func(*broker.Entry, *queue.Consumer, *broker.Message) {
			t.Error("got a delivery, want none without a permit")
		})
		f.Advance(time.Minute)
		shardtest.Equal(t, key+": cause without a reply", f.cause(), wire.StallStorageUnavailable)
		f.Queues.Permits.Handle(&routerate.Grant{ID: routerate.GrantID{Epoch: 1}, Key: key, Sequence: 1})
		shardtest.Equal(t, key+": cause after a reply without permits", f.cause(), "")
	}
}
