package quota

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestShare_ManyQueuesLeaveCapacityForOtherUsers(t *testing.T) {
	t.Parallel()
	for _, cost := range []wire.Usage{{Memory: 30}, {Storage: 20}} { // 640 of either fit
		tracker := NewTracker(38_400)
		tracker.SetStorage(38_400)
		shard, held, admitted := tracker.Own("router-00"), cost, 0
		for ; shard.Admit("a new queue", wire.Usage{}, cost, Share{"a", held}) == nil; admitted++ {
			held = held.Add(cost)
		}
		if other := fill(t, shard, "other", cost); admitted != 560 || other != 60 {
			t.Errorf("cost %+v: got %d publishes of the user and %d of another, want 560 and 60", cost, admitted, other)
		}
	}
}

func TestShare_FullQueueLeavesCapacityForItsUser(t *testing.T) {
	t.Parallel()
	shard, cost := NewTracker(38_400).Own("router-00"), wire.Usage{Memory: 30}
	var held wire.Usage
	for shard.Admit("full", held, cost, Share{"a", held.Add(cost)}) == nil {
		held = held.Add(cost)
	}
	if err := shard.Admit("other", wire.Usage{}, cost, Share{"a", held.Add(cost)}); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}

func TestShare_CountsEveryCopyOfTopicMessage(t *testing.T) {
	t.Parallel()
	tracker := NewTracker(0)
	tracker.SetStorage(3000)
	err := tracker.Own("router-00").Admit("topic", wire.Usage{}, wire.Usage{Storage: 10}, Share{"a", wire.Usage{Storage: 100 * 10}})
	if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
		t.Errorf("got %v, want QUOTA_EXCEEDED", err)
	}
}

func TestUsageElsewhere_SumsLatestReportsOfOtherShards(t *testing.T) {
	t.Parallel()
	load := func(memory int64) wire.ShardLoad {
		return wire.ShardLoad{Publishers: map[uint32]wire.Usage{7: {Memory: memory}}}
	}
	tracker := NewTracker(0)
	shard := tracker.Own("router-00")
	tracker.ReportPublishers(wire.Load{Shards: map[string]wire.ShardLoad{"router-00": load(1), "router-01": load(20)}})
	tracker.Report(wire.Load{Shards: map[string]wire.ShardLoad{"retry-00": load(300), "dlq-00": load(4000)}})
	tracker.Report(wire.Load{Shards: map[string]wire.ShardLoad{"dlq-00": {}}})
	if got := shard.UsageElsewhere(7).Memory; got != 320 {
		t.Errorf("got %d, want 320", got)
	}
}

func TestShare_UsersWithFullReservesLeaveRoomForSmallOne(t *testing.T) {
	t.Parallel()
	for _, cost := range []wire.Usage{{Memory: 30}, {Storage: 20}} { // 640 of either fit
		for allowance, want := range map[Allowance]int{NoReserve: 32, Reserve: 24, IdleReserve: 8} {
			tracker := NewTracker(38_400)
			tracker.SetStorage(38_400)
			shard := tracker.Own("router-00")
			hasRoom := func(s Share) bool {
				memory, storage := tracker.RatiosFor(wire.Usage{}, s)
				return max(memory, storage) < s.MaxRatio(allowance)
			}
			for _, user := range []string{"a", "b", "c"} {
				for s := (Share{User: user}); hasRoom(s); s.Usage = s.Usage.Add(cost) {
					shard.Set(shard.Usage().Add(cost))
				}
			}
			got := 0
			for held := cost; shard.Admit("q", held, cost, Share{"small", held}) == nil; held = held.Add(cost) {
				got++
			}
			if got != want {
				t.Errorf("cost %+v, allowance %v: got %d publishes, want %d", cost, allowance, got, want)
			}
		}
	}
}
