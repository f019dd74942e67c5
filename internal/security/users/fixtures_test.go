package users

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/security/users", map[string]any{
		"record": record{},
		"file":   File{},
	})
}
