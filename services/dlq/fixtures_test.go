package dlq

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/dlq", map[string]any{
		"locate_request":  locateRequest{},
		"locate_reply":    locateReply{},
		"edit_request":    editRequest{},
		"search_page":     triage.Page{},
		"fifo_queue_page": triage.FIFOQueuePage{},
	})
}
