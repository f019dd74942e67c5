package shardmap_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/shardmap"
)

// Shard indexes must never change, or queues would lose their messages. A topic and its subscriber
// queues share a shard.
func TestShardIndex_IsStable(t *testing.T) {
	for queue, want := range map[string]int{
		"/queue/019ce6d0/scraping.tasks": 1,
		"/queue/E1/r":                    0,
		"/topic/orders.created":          12,
		"orders.created::observer:a":     12,
		"orders.created::@billing":       12,
	} {
		if got := shardmap.Index(queue, 16); got != want {
			t.Errorf("ShardIndex(%q) = %d, want %d", queue, got, want)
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
