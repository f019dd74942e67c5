//go:build integration

package pulsar_test

import (
	"net/http"
	"testing"

	adapter "github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestBackpressure_BacklogQuota(t *testing.T) {
	t.Parallel()
	policies := []string{"producer_request_hold"}
	if harness.Soak(t) > 0 {
		policies = append(policies, "producer_exception") // differs only in the name of the broker's error
	}
	for _, policy := range policies {
		t.Run(policy, func(t *testing.T) {
			t.Parallel()
			server := live.SharedPulsar(t)
			namespace := server.Namespace(t)
			m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(adapter.Name, map[string]any{
				"url": server.URL(), "admin_url": server.AdminURL(), "tenant": live.Tenant, "namespace": namespace, "negative_ack_redelivery_delay_ms": int64(1),
			})})
			quota := "namespaces/" + live.Tenant + "/" + namespace + "/backlogQuota"
			brokertest.RunBackpressure(t, m.Target(adapter.Name, adapter.Capabilities), brokertest.Limit{Name: "backlog quota", Apply: func(t *testing.T, _ string) func() {
				server.Admin(t, http.MethodPost, quota, map[string]any{"limitSize": brokertest.BacklogBytes / 2, "policy": policy}, nil)
				server.Unload(t, namespace) // closes the producers, which the broker's own quota check does only once a minute
				return func() { server.Admin(t, http.MethodDelete, quota, nil, nil) }
			}})
		})
	}
}
