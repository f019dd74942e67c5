package tombstone

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/shard/tombstone", map[string]any{
		"stored_state": storedState{},
		"fence":        fence{},
	})
}
