package progress

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/shard/progress", map[string]any{"request": Request{}, "report": Report{}})
}

func TestTrim_KeepsTotalAndFirstQueues(t *testing.T) {
	var shard, sum Report
	for i := range 2 * protocol.MaxDeadByQueue {
		shard.AddDead(fmt.Sprintf("q%03d", i), 1)
		shard.Warnings = append(shard.Warnings, "paused")
	}
	sum.Add(&shard)
	sum.Add(&shard)
	sum.Trim()
	if sum.Dead != 4*protocol.MaxDeadByQueue || len(sum.DeadByQueue) != protocol.MaxDeadByQueue || sum.DeadByQueue["q000"] != 2 || len(sum.Warnings) != maxWarnings {
		t.Errorf("got %+v, want all dead letters in the total, and trimmed lists", sum)
	}
}
