package schedules

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/schedules", map[string]any{"record": record{}})
}
