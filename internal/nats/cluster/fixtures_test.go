package cluster

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/nats/cluster", map[string]any{
		"report":         report{},
		"report_request": reportRequest{},
		"digest_reply":   digestReply{},
		"comparison":     comparison{},
	})
}
