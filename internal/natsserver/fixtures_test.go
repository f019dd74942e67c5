package natsserver

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/filestore"
	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/natsserver", map[string]any{
		"identity":        identity{},
		"high_water_mark": filestore.Mark{},
	})
}
