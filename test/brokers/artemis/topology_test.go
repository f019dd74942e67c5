//go:build integration

package artemis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
)

// topicAddressDeleted checks that after a topic's address is deleted on the broker, the mesh
// restores the Artemis diverts that copy its messages to each subscriber's queue, and reports the
// repair.
func topicAddressDeleted(t *testing.T, server *live.Artemis) {
	p := newFixture(t, server, server.URL())
	first := p.mesh.OfflineObserver(p.client, "repaired", "first")
	second := p.mesh.OfflineObserver(p.client, "repaired", "second")
	server.Manage(t, nil, "", "deleteAddress(java.lang.String,boolean)", "repaired", true)
	p.publish(client.Topic("repaired"), "may be lost")
	p.mesh.AwaitBrokerWarning("artemis", "first")
	p.mesh.AwaitBrokerWarning("artemis", "second")
	ids := p.mesh.PublishNumbers(p.client, client.Topic("repaired"), 20)
	first(ids)
	second(ids)
}
