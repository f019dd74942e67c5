//go:build integration

package pulsar_test

import (
	"net/http"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestTopology_RestoredAfterSubscriptionIsDeleted(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.SharedPulsar(t), delayMs)
	receive := p.mesh.OfflineObserver(p.client, "orders", "c")
	harness.Await(t, "the subscription to be deleted once its consumer has closed", func() bool {
		return p.server.TryAdmin(http.MethodDelete, "persistent/"+live.Tenant+"/"+p.namespace+"/topic:orders/subscription/observer:c", nil, nil) == nil
	})
	p.publish(client.Topic("orders"), "may be lost")
	p.mesh.AwaitBrokerWarning("pulsar", "was missing")
	receive(p.mesh.PublishNumbers(p.client, client.Topic("orders"), 20))
}
