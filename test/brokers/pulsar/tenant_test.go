//go:build integration

package pulsar_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The queue and its DLQ must be in the configured tenant's namespace.
func TestTenant_ContainsAllTopics(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	tenant := "acme" + nuid.Next()
	server.Admin(t, http.MethodPut, "tenants/"+tenant, map[string]any{"adminRoles": []string{}, "allowedClusters": []string{"standalone"}}, nil)
	server.Admin(t, http.MethodPut, "namespaces/"+tenant+"/shop", struct{}{}, nil)
	m := harness.Start(t, "--config", harness.WriteConfig(t, "adapter: "+
		strings.Replace(brokerConfig(server.URL(), server, "shop", 1, "native"), "tenant: "+live.Tenant, "tenant: "+tenant, 1)+"\n"))
	c := m.Connect()
	taken, _ := harness.WorkManually(t, c, "t", "tasks", client.MaxRetries(2))
	harness.Publish(t, c, client.Queue("t", "tasks"), "x")
	for range 2 {
		harness.Receive(t, "a delivery", taken).End <- errFails
	}
	m.AwaitDead("t", "tasks", 1)
	var topics []string
	server.Admin(t, http.MethodGet, "persistent/"+tenant+"/shop", nil, &topics)
	at := "persistent://" + tenant + "/shop/queue:t:tasks"
	if !slices.Contains(topics, at) || !slices.Contains(topics, at+"-dlq") {
		t.Errorf("got topics %v, want the queue and its DLQ", topics)
	}
	if n, err := m.Redrive(wire.DLQOpRequest{Queue: "/queue/t/tasks"}); n != 1 || err != nil {
		t.Errorf("redrove %d dead letters (error %v)", n, err)
	}
	harness.Receive(t, "the redriven message", taken).End <- nil
	m.AwaitDead("t", "tasks", 0)
}
