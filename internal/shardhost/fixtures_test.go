package shardhost

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/shardhost", map[string]any{
		"admin_batch":         AdminBatch{},
		"admin_batch_result":  AdminBatchResult{},
		"paused_list_request": PausedListRequest{},
		"paused_page":         PausedPage{},
	})
}
