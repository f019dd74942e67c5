package users

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/users", map[string]any{
		"record": record{},
		"file":   File{},
	})
}
