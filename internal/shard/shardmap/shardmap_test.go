package shardmap_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

// Shard indexes must never change, or queues would lose their messages. A topic and its subscriber
// queues share a shard.
func TestIndex_IsStable(t *testing.T) {
	for queue, want := range map[string]int{
		"/queue/019ce6d0/scraping.tasks": 0,
		"/queue/E1/r":                    10,
		"/queue/E1/other":                10,
		"/topic/orders.created":          12,
		"orders.created::observer:a":     12,
		"orders.created::@billing":       12,
	} {
		if got := shardmap.Index(queue, 16); got != want {
			t.Errorf("Index(%q) = %d, want %d", queue, got, want)
		}
	}
}

func TestName_Format(t *testing.T) {
	if got := shardmap.Name("router", 3); got != "router-03" {
		t.Errorf("Name = %s, want router-03", got)
	}
	if got := shardmap.StreamName("router", 2); got != "WAYBILL_ROUTER_2" {
		t.Errorf("StreamName = %s, want WAYBILL_ROUTER_2", got)
	}
}

func TestTopicIndex_MatchesSubscriberQueues(t *testing.T) {
	for _, topic := range []string{"a", "orders.created", "x.y.z"} {
		if got, want := shardmap.TopicIndex(topic, 1024), shardmap.Index(topic+"::@group", 1024); got != want {
			t.Errorf("TopicIndex(%q) = %d, want %d", topic, got, want)
		}
	}
}

func TestServiceOf_InvertsName(t *testing.T) {
	for i, want := range map[int]string{0: "my-dlq-00", 9: "my-dlq-09", 10: "my-dlq-10", 100: "my-dlq-100"} {
		name := shardmap.Name("my-dlq", i)
		if got := shardmap.Subject(shardmap.ServiceOf(name), name); got != "wb.log.my-dlq."+want {
			t.Errorf("got subject %s, want wb.log.my-dlq.%s", got, want)
		}
	}
}

// Stored logs depend on this mapping.
func TestStreamOf_IsStable(t *testing.T) {
	for shards, want := range map[int]int{1: 1, 2: 2, 3: 3, 4: 3, 9: 3, 10: 4, 16: 6, 256: 86} {
		if got := shardmap.StreamCount(shards); got != want {
			t.Errorf("StreamCount(%d) = %d, want %d", shards, got, want)
		}
	}
	for shard, want := range map[string]string{"router-00": "WAYBILL_ROUTER_0", "router-08": "WAYBILL_ROUTER_2", "router-15": "WAYBILL_ROUTER_3"} {
		if got := shardmap.StreamOf(shard, 16); got != want {
			t.Errorf("StreamOf(%s, 16) = %s, want %s", shard, got, want)
		}
	}
}
