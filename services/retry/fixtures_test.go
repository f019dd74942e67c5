package retry

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/retry", map[string]any{
		"list_request": listRequest{},
		"list_reply":   listReply{},
	})
}
