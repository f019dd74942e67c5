package jslog

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/jslog", map[string]any{
		"message": Message{},
	})
}
