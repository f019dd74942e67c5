package harness

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
)

// OnPulsar returns the `waybill up` arguments that place all queues in a Pulsar namespace, with a
// retry delay of delayMs.
func OnPulsar(t testing.TB, p *live.Pulsar, namespace string, delayMs int) []string {
	t.Helper()
	return []string{"--config", WriteConfig(t, fmt.Sprintf(
		"adapter:\n  name: pulsar\n  config:\n    url: %s\n    admin_url: %s\n    tenant: %s\n    namespace: %s\n    negative_ack_redelivery_delay_ms: %d\n",
		p.URL(), p.AdminURL(), live.Tenant, namespace, delayMs))}
}
