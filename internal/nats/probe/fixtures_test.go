package probe

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	// A node of 0.4.0 reads a reply without the retired fields as a vote that it is not slow, and stays in service.
	wiretest.Check(t, "internal/nats/speed", map[string]any{
		"pong":    wiretest.Retired{Document: pong{}, Fields: []string{"vote", "suspect", "seconds"}},
		"backoff": node.Backoff{},
	})
}
