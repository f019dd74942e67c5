package shardmap_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/shardmap"
)

// Shard indexes must never change, or queues would lose their messages. A topic and its subscriber
// queues share a shard.
func TestIndex_IsStable(t *testing.T) {
	for queue, want := range map[string]int{
		"/queue/019ce6d0/scraping.tasks": 1,
		"/queue/E1/r":                    0,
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
	if got := shardmap.StreamName("router"); got != "WAYBILL_ROUTER" {
		t.Errorf("StreamName = %s, want WAYBILL_ROUTER", got)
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
