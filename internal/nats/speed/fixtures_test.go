package speed

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/nats/speed", map[string]any{"pong": pong{}, "backoff": Backoff{}})
}
