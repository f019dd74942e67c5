package quota

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestShare_ManyQueuesLeaveCapacityForOtherUsers(t *testing.T) {
	t.Parallel()
	for _, cost := range []protocol.Usage{{Memory: 30}, {Storage: 20}} { // 640 of either fit
		tracker := NewTracker(38_400)
		tracker.SetStorage(38_400)
		shard, held, admitted := tracker.Own("router-00"), cost, 0
		for ; shard.Admit("a new queue", protocol.Usage{}, cost, Share{"a", held}) == nil; admitted++ {
			held = held.Add(cost)
		}
		if other := fill(t, shard, "other", cost); admitted != 560 || other != 60 {
			t.Errorf("cost %+v: got %d publishes of the user and %d of another, want 560 and 60", cost, admitted, other)
		}
	}
}

func TestShare_FullQueueLeavesCapacityForItsUser(t *testing.T) {
	t.Parallel()
	shard, cost := NewTracker(38_400).Own("router-00"), protocol.Usage{Memory: 30}
	var held protocol.Usage
	for shard.Admit("full", held, cost, Share{"a", held.Add(cost)}) == nil {
		held = held.Add(cost)
	}
	if err := shard.Admit("other", protocol.Usage{}, cost, Share{"a", held.Add(cost)}); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}

func TestShare_CountsEveryCopyOfTopicMessage(t *testing.T) {
	t.Parallel()
	tracker := NewTracker(0)
	tracker.SetStorage(3000)
	err := tracker.Own("router-00").Admit("topic", protocol.Usage{}, protocol.Usage{Storage: 10}, Share{"a", protocol.Usage{Storage: 100 * 10}})
	if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
		t.Errorf("got %v, want QUOTA_EXCEEDED", err)
	}
}

func TestUsageElsewhere_SumsLatestReportsOfOtherShards(t *testing.T) {
	t.Parallel()
	load := func(memory int64) protocol.ShardLoad {
		return protocol.ShardLoad{Publishers: map[uint32]protocol.Usage{7: {Memory: memory}}}
	}
	tracker := NewTracker(0)
	shard := tracker.Own("router-00")
	tracker.ReportPublishers(protocol.Load{Shards: map[string]protocol.ShardLoad{"router-00": load(1), "router-01": load(20)}})
	tracker.Report(protocol.Load{Shards: map[string]protocol.ShardLoad{"retry-00": load(300), "dlq-00": load(4000)}})
	tracker.Report(protocol.Load{Shards: map[string]protocol.ShardLoad{"dlq-00": {}}})
	if got := shard.UsageElsewhere(7).Memory; got != 320 {
		t.Errorf("got %d, want 320", got)
	}
}
