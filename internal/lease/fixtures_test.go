package lease

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/lease", map[string]any{
		"table": table{},
	})
}
