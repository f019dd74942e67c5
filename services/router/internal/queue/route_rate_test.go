package queue_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
	"github.com/waybill-mq/waybill/services/router/internal/shard/shardtest"
)

// permitShard is a shard for which the test issues the permits.
type permitShard struct {
	*routeShard

	demands map[string]routerate.Demand // the latest of each key
	grants  uint64
}

// newPermitShard returns a shard with one worker, and with a declaration of the route "r" for each pattern.
func newPermitShard(t *testing.T, concurrency int, o protocol.QueueOptions, patterns ...string) *permitShard {
	t.Helper()
	s := &permitShard{routeShard: newRouteShard(t), demands: map[string]routerate.Demand{}}
	s.Queues.Permits.Send = func(d routerate.Demand) { s.demands[d.Key] = d }
	s.Advance(2 * time.Hour) // ends the intervals that a previous owner may have started
	o.RateLimit = "5/1s"
	stages := wire.Declarations{}
	for _, pattern := range patterns {
		stages[pattern+"/r"] = wire.Declaration{Applied: o}
	}
	s.Queues.Stages.Replace(stages)
	s.Queues.Routes.SyncWorker(allExecutions(concurrency, wire.StoredOptions{}))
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

func TestRouteRate_BelongsToTheScopeThatSetIt(t *testing.T) {
	s := newPermitShard(t, 100, protocol.QueueOptions{}, "a*", "z*")
	for _, execution := range []string{"a1", "a2", "z1"} {
		s.enqueue(execution, 3)
	}
	shardtest.Equal(t, "without permits", s.tick(), "")
	shardtest.Equal(t, "with the permits of one tenant", s.grant("a*/r", 6), "a1 a2 a1 a2 a1 a2")
	shardtest.Equal(t, "with a surplus permit of that tenant", s.grant("a*/r", 1), "")
	override := wire.StoredOptions{QueueOptions: protocol.QueueOptions{RateLimit: "5/1s"}, UpdatedAt: time.Unix(1, 0)}
	s.Queues.SetOptions("/queue/*/r", override)
	shardtest.Equal(t, "with a permit of the overridden declaration", s.grant("z*/r", 1), "")
	shardtest.Equal(t, "with a permit of the override", s.grant("*/r", 1), "z1")
	override.RateLimit, override.UpdatedAt = protocol.RateLimitNone, time.Unix(2, 0)
	s.Queues.SetOptions("/queue/*/r", override)
	shardtest.Equal(t, "without a limit", s.tick(), "z1 z1") //nolint:dupword // two deliveries
}

func TestRouteRate_OtherLimitsApplyAndEndTheDemand(t *testing.T) {
	for name, s := range map[string]*permitShard{
		"rate_limit":       newPermitShard(t, 10, protocol.QueueOptions{RateLimit: "1/1h"}, "*"),
		"group_rate_limit": newPermitShard(t, 10, protocol.QueueOptions{GroupRateLimit: "1/1h"}, "*"),
		"busy worker":      newPermitShard(t, 1, protocol.QueueOptions{}, "*"),
	} {
		s.enqueue("a", 5)
		shardtest.Equal(t, name, s.grant("*/r", 3), "a")
		s.Advance(time.Second)
		s.tick()
		shardtest.Equal(t, name+": wanted", s.demands["*/r"].Wanted, 0)
		shardtest.Equal(t, name+": returned", s.demands["*/r"].Returns[0].Unused, 2)
	}
}

func TestRouteRate_KeepsSlotOnlyForRoundTrip(t *testing.T) {
	s := newPermitShard(t, 1, protocol.QueueOptions{}, "limited")
	s.enqueue("limited", 1)
	s.enqueue("free", 1)
	shardtest.Equal(t, "while the permit may be in transit", s.tick()+s.tick(), "")
	shardtest.Equal(t, "wait", time.Duration(s.Queues.Permits.NextDeadline()-s.Clock.Now), 50*time.Millisecond)
	s.Advance(50 * time.Millisecond)
	shardtest.Equal(t, "afterwards", s.tick()+s.tick(), "free")
}

func TestRouteRate_SlotMeetsPermit(t *testing.T) {
	s := newPermitShard(t, 1, protocol.QueueOptions{}, "*")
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
	s := newPermitShard(t, 2, protocol.QueueOptions{}, "*")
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
