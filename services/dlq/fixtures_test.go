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
		"move_request":    moveRequest{},
		"move_reply":      moveReply{},
		"move_cursor":     moveCursor{},
		"search_page":     triage.Page{},
		"fifo_queue_page": triage.FIFOQueuePage{},
	})
}
