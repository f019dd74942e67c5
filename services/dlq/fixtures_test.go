package dlq

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/triage"
	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/dlq", map[string]any{
		"sort_keys_request": sortKeysRequest{},
		"sort_keys_reply":   sortKeysReply{},
		"locate_request":    locateRequest{},
		"locate_reply":      locateReply{},
		"edit_request":      editRequest{},
		"read_request":      readRequest{},
		"read_reply":        readReply{},
		"show_request":      showRequest{},
		"show_reply":        showReply{},
		"move_request":      moveRequest{},
		"move_reply":        moveReply{},
		"move_cursor":       moveCursor{},
		"search_page":       triage.Page{},
	})
}
