package shard

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

func TestOf_SpreadsRouterShardsOverTargets(t *testing.T) {
	var targets Targets
	targets.retry.Store(4)
	if retry, dlq := targets.Of("router-05"); targets.Known() || retry+dlq != "" {
		t.Errorf("without the DLQ count: got %q and %q, want no targets", retry, dlq)
	}
	targets.dlq.Store(3)
	for index, want := range map[int][2]string{0: {"retry-00", "dlq-00"}, 9: {"retry-01", "dlq-00"}, 110: {"retry-02", "dlq-02"}} {
		if retry, dlq := targets.Of(shardmap.Name("router", index)); [2]string{retry, dlq} != want {
			t.Errorf("shard %d: got %s and %s, want %v", index, retry, dlq, want)
		}
	}
}
