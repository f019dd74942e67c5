//go:build integration

package artemis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
)

// topicAddressDeleted checks that the diverts of all subscribers are restored and reported.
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
