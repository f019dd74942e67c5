package natsserver

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/nats/natsserver", map[string]any{
		"identity":        identity{},
		"high_water_mark": filestore.Mark{},
		"standby_note":    node.Note{},
	})
}
