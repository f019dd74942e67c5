//go:build integration

package pulsar_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	plog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	adapter "github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, conformanceTarget(t, config.DelayNative, adapter.Capabilities))
}

func TestConformance_MeshDelay(t *testing.T) {
	t.Parallel()
	conformance.RunMeshDelay(t, conformanceTarget(t, config.DelayMesh, adapter.Capabilities.WithMeshDelay()))
}

// conformanceTarget starts a mesh on a new Pulsar namespace.
func conformanceTarget(t *testing.T, delay string, capabilities driver.Capabilities) brokertest.Target {
	t.Helper()
	server := live.SharedPulsar(t)
	return conformanceTargetOn(t, server, map[string]any{"url": server.URL(), "admin_url": server.AdminURL(), "delay": delay}, capabilities)
}

// conformanceTargetOn is like conformanceTarget for the given server and driver options.
func conformanceTargetOn(t *testing.T, server *live.Pulsar, options map[string]any, capabilities driver.Capabilities) brokertest.Target {
	t.Helper()
	namespace := server.Namespace(t)
	options["tenant"], options["namespace"], options["negative_ack_redelivery_delay_ms"] = live.Tenant, namespace, int64(1)
	m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(adapter.Name, options)})
	target := m.Target(adapter.Name, capabilities)
	target.Disconnect = func(t *testing.T) { server.Unload(t, namespace) }
	target.Put = func(t *testing.T, queue string, headers map[string]any, body []byte) {
		putPulsar(t, server, namespace, queue, headers, body)
	}
	return target
}

// putPulsar publishes directly to Pulsar, as an external producer does.
func putPulsar(t *testing.T, server *live.Pulsar, namespace, queue string, headers map[string]any, body []byte) {
	t.Helper()
	names, err := scope.NewPulsar(live.Tenant, namespace)
	if err != nil {
		t.Fatal(err)
	}
	name, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		t.Fatal(err)
	}
	topic, err := names.Format(name)
	if err != nil {
		t.Fatal(err)
	}
	_ = server.TryAdmin(http.MethodPut, strings.Replace(topic, "://", "/", 1), nil, nil) // it may exist already
	c, err := pulsar.NewClient(pulsar.ClientOptions{
		URL: server.URL(), Logger: plog.NewLoggerWithSlog(slog.New(slog.DiscardHandler)), MetricsRegisterer: prometheus.NewRegistry(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	p, err := c.CreateProducer(pulsar.ProducerOptions{Topic: topic, SendTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	m := &pulsar.ProducerMessage{Payload: body, Properties: map[string]string{}}
	for name, value := range headers {
		m.Properties[name] = strings.ToValidUTF8(fmt.Sprint(value), "?")
	}
	if _, err := p.Send(t.Context(), m); err != nil {
		t.Fatal(err)
	}
}

// TestDriver runs the shared broker driver tests directly against the Pulsar driver, without a
// mesh.
func TestDriver(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	drivertest.Run(t, drivertest.Options{
		Adapter: adapter.Adapter, Config: map[string]any{"url": server.URL(), "admin_url": server.AdminURL(), "tenant": live.Tenant, "namespace": namespace},
		Disconnect: func(t *testing.T) { server.Unload(t, namespace) },
		Soak:       harness.Soak(t) > 0,
	})
}
