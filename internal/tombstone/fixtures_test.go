package tombstone

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/tombstone", map[string]any{
		"stored_state": storedState{},
		"fence":        fence{},
	})
}
