package upgrade

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/ops/upgrade", map[string]any{
		"report_request": reportRequest{},
		"report":         report{},
	})
}
