package layout

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/layout", map[string]any{
		"record": Record{},
	})
}
