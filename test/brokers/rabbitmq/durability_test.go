//go:build integration

package rabbitmq_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

func TestReceipt_FollowsQueueType(t *testing.T) {
	t.Parallel()
	m := startMesh(t, live.SharedRabbitMQ(t).VirtualHost(t))
	p := &fixture{T: t, mesh: m, client: m.Connect()}
	p.work("e", "classic", client.MaxPriority(9))
	for route, want := range map[string]string{"quorum": protocol.DurabilityFsync, "classic": protocol.DurabilityInterval} {
		if r, err := p.client.Publish(t.Context(), client.Queue("e", route), nil); err != nil || r.Durability != want {
			t.Errorf("%s queue: got %+v (%v), want durability %q", route, r, err, want)
		}
	}
}
