//go:build integration

package artemis_test

import (
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (p *fixture) durability() {
	if got := p.publish(client.Queue("durability", "r"), "x").Durability; got != protocol.DurabilityFsync {
		p.Errorf("got durability %q with a synced journal, want fsync", got)
	}
}
