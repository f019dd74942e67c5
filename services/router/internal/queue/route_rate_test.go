package queue_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// permitShard is a shard for which the test issues the permits.
type permitShard struct {
	*routeShard

	demands map[string]routerate.Demand // the latest of each key
	grants  uint64
	worker  *workers.Worker
}

// newPermitShard returns a shard with one worker, and with a declaration of the route "r".
func newPermitShard(t *testing.T, concurrency int) *permitShard {
	t.Helper()
	s := &permitShard{routeShard: newRouteShard(t), demands: map[string]routerate.Demand{}}
	s.Queues.Permits.Send = func(d routerate.Demand) { s.demands[d.Key] = d }
	s.Advance(2 * time.Hour) // ends the intervals that a previous owner may have started
	s.Queues.Stages.Replace(wire.Declarations{"*/r": {Applied: protocol.QueueOptions{RateLimit: "5/1s"}}})
	w := allExecutions(concurrency, wire.StoredOptions{})
	s.worker = w.Worker
	s.Queues.Routes.SyncWorker(w)
	return s
}

// grant sends permits 10 ms from now, and returns the bodies that are then delivered.
func (s *permitShard) grant(key string, permits int) string {
	s.tick()
	s.Advance(10 * time.Millisecond)
	s.grants++
	d := s.demands[key]
	s.Queues.Permits.Handle(&routerate.Grant{
		ID: routerate.GrantID{Number: s.grants}, Key: key, Permits: permits, Sequence: d.Sequence, IssuedAfter: s.Clock.Now, Lifetime: d.Lifetime,
	})
	return strings.TrimSpace(s.tick() + " " + s.tick()) // Flush can request a second dispatch
}

// define sets the options of a queue, or of the route in all executions.
func (s *routeShard) define(execution string, o protocol.QueueOptions) {
	s.Advance(time.Millisecond)
	s.Queues.SetOptions(scope.ScopedName(execution, "r"), wire.StoredOptions{QueueOptions: o, UpdatedAt: time.Unix(0, s.Clock.Wall)})
}

func TestRouteRate_OnlyAllExecutionsCanLiftIt(t *testing.T) {
	s := newPermitShard(t, 100)
	s.define("a", protocol.QueueOptions{RateLimit: protocol.RateLimitNone})
	s.define("b", protocol.QueueOptions{RateLimit: "1000/1s,burst=100"})
	s.enqueue("a", 3)
	s.enqueue("b", 2)
	shardtest.Equal(t, "without permits", s.tick(), "")
	shardtest.Equal(t, "with permits", s.grant("*/r", 4), "a b a b")
	s.define("*", protocol.QueueOptions{RateLimit: protocol.RateLimitNone})
	shardtest.Equal(t, "without a limit", s.tick(), "a")
}

func TestRouteRate_OtherLimitsApplyAndEndTheDemand(t *testing.T) {
	for name, own := range map[string]protocol.QueueOptions{
		"rate_limit": {RateLimit: "1/1h"}, "group_rate_limit": {GroupRateLimit: "1/1h"}, "busy worker": {},
	} {
		s := newPermitShard(t, 10)
		if own == (protocol.QueueOptions{}) {
			s = newPermitShard(t, 1)
		}
		s.define("a", own)
		s.enqueue("a", 5)
		shardtest.Equal(t, name, s.grant("*/r", 3), "a")
		s.Advance(time.Second)
		s.tick()
		shardtest.Equal(t, name+": wanted", s.demands["*/r"].Wanted, 0)
		shardtest.Equal(t, name+": returned", s.demands["*/r"].Returns[0].Unused, 2)
	}
}

func TestRouteRate_KeepsSlotOnlyForRoundTrip(t *testing.T) {
	s := newPermitShard(t, 1)
	slots := allExecutions(1, wire.StoredOptions{})
	other := slots.Subscriptions["all"]
	other.ID, other.Route = "other", "other"
	slots.Subscriptions["other"], slots.Worker = other, s.worker
	s.Queues.Routes.SyncWorker(slots)
	s.enqueue("limited", 1)
	s.Enqueue("/queue/free/other", 0, "free")
	shardtest.Equal(t, "while the permit may be in transit", s.tick()+s.tick(), "")
	shardtest.Equal(t, "wait", time.Duration(s.Queues.Permits.NextDeadline()-s.Clock.Now), 50*time.Millisecond)
	s.Advance(50 * time.Millisecond)
	shardtest.Equal(t, "afterwards", s.tick()+s.tick(), "free")
}

func TestRouteRate_SlotMeetsPermit(t *testing.T) {
	s := newPermitShard(t, 1)
	executions := strings.Fields("a b c d e f")
	for _, execution := range executions {
		s.enqueue(execution, 1)
	}
	for range executions { // the slot passes through all queues, which join the line for permits
		s.tick()
		s.Advance(time.Second)
		s.tick()
	}
	shardtest.Equal(t, "first permit", s.grant("*/r", 1), "a")
	shardtest.Equal(t, "second permit, while the worker is busy", s.grant("*/r", 1), "")
	s.releases[0]()
	var delivered strings.Builder
	for range executions {
		delivered.WriteString(s.tick())
	}
	shardtest.Equal(t, "once the worker is free", delivered.String(), "b")
}

func TestRouteRate_ServedQueueDoesNotPassOthersToBusyWorker(t *testing.T) {
	s := newPermitShard(t, 2)
	for execution := range strings.FieldsSeq("a b c") {
		s.enqueue(execution, 2)
		s.tick()
		s.Advance(time.Second)
		s.tick()
	}
	shardtest.Equal(t, "until the worker is busy", s.grant("*/r", 1)+s.grant("*/r", 1)+s.grant("*/r", 1), "ab")
	s.tick()
	s.releases[0]()
	shardtest.Equal(t, "with a free slot", s.tick()+s.tick(), "c")
}
