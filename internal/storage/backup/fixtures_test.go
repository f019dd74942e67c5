package backup

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/storage/backup", map[string]any{
		"manifest":     Manifest{},
		"plan":         plan{},
		"read_request": readRequest{},
	})
}
