//go:build integration

package pulsar_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Lookups and admin requests pass through the proxies. Messages use the broker's advertised address.
func TestAddressList_FailsOver(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	harness.ProxiedBroker{
		Kind: "pulsar", URLs: map[string]string{"url": server.URL(), "admin_url": server.AdminURL()}, Options: "namespace: " + server.Namespace(t),
	}.CheckFailover(t)
}
