package shardhost

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/shard/shardhost", map[string]any{
		"admin_batch":         AdminBatch{},
		"admin_batch_result":  AdminBatchResult{},
		"paused_list_request": PausedListRequest{},
		"dlq_admit_request":   DLQAdmitRequest{},
		"dlq_admit_reply":     DLQAdmitReply{},
		"dlq_expire_request":  DLQExpireRequest{},
		"dlq_expire_reply":    DLQExpireReply{},
		"find_request":        FindRequest{},
		"paused_page":         PausedPage{},
	})
}
