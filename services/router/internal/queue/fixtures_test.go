package queue

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/queue", map[string]any{
		"route_options": routeOptions{}, "saved_rates": savedRates{}, "fences": storedFences{},
		"option_change": optionChange{}, "drain": drain{},
	})
}
