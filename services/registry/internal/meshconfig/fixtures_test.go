package meshconfig

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/meshconfig", map[string]any{
		"config_doc": configDoc{},
	})
}
