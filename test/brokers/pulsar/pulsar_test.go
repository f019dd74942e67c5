//go:build integration

// Package pulsar_test tests a mesh against a real Pulsar broker, using its admin API and a plain
// client. It covers where messages are stored, messages sent by other programs, and broker crashes.
package pulsar_test

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	plog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The Pulsar client leaks a goroutine when a consumer is closed while it reconnects.
// The timer of a chunked message outlives its consumer.
func TestMain(m *testing.M) {
	harness.Main(m,
		goleak.IgnoreAnyFunction("github.com/apache/pulsar-client-go/pulsar.(*partitionConsumer).grabConn.func1"),
		goleak.IgnoreAnyFunction("github.com/apache/pulsar-client-go/pulsar.(*chunkedMsgCtxMap).discardChunkIfExpire"),
	)
}

// fixture is a mesh whose queues are in a Pulsar namespace.
type fixture struct {
	*testing.T
	mesh      *harness.Mesh
	server    *live.Pulsar
	namespace string
	client    *client.Client
}

// newFixture starts a mesh in a new namespace with the given retry delay.
func newFixture(t *testing.T, server *live.Pulsar, delayMs int) *fixture {
	t.Helper()
	return newFixtureVia(t, server.URL(), server, delayMs)
}

// newFixtureVia is like newFixture but connects to the broker at url.
func newFixtureVia(t *testing.T, url string, server *live.Pulsar, delayMs int) *fixture {
	t.Helper()
	namespace := server.Namespace(t)
	m := harness.Start(t, "--config", harness.WriteConfig(t, "adapter: "+brokerConfig(url, server, namespace, delayMs, "native")+"\n"))
	return &fixture{T: t, mesh: m, server: server, namespace: namespace, client: m.Connect()}
}

// brokerConfig returns a Pulsar broker entry as YAML.
func brokerConfig(url string, p *live.Pulsar, namespace string, delayMs int, delay string) string {
	return fmt.Sprintf("{name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s, negative_ack_redelivery_delay_ms: %d, delay: %s}}",
		url, p.AdminURL(), live.Tenant, namespace, delayMs, delay)
}

// externalClient returns a plain Pulsar client that bypasses the mesh.
func (p *fixture) externalClient() pulsar.Client {
	p.Helper()
	c, err := pulsar.NewClient(pulsar.ClientOptions{
		URL: p.server.URL(), Logger: plog.NewLoggerWithSlog(slog.New(slog.DiscardHandler)), MetricsRegisterer: prometheus.NewRegistry(),
	})
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(c.Close)
	return c
}

func (p *fixture) topic(name string) string {
	return "persistent://" + live.Tenant + "/" + p.namespace + "/" + name
}

// put sends messages directly to a Pulsar topic, bypassing the mesh.
func (p *fixture) put(c pulsar.Client, topic string, all ...*pulsar.ProducerMessage) {
	p.Helper()
	producer, err := c.CreateProducer(pulsar.ProducerOptions{Topic: p.topic(topic), SendTimeout: -1})
	if err != nil {
		p.Fatal(err)
	}
	defer producer.Close()
	for _, m := range all {
		if _, err := producer.Send(p.Context(), m); err != nil {
			p.Fatal(err)
		}
	}
}

func (p *fixture) publish(to client.Destination, data string, opts ...client.PublishOption) *client.Receipt {
	p.Helper()
	return harness.Publish(p, p.client, to, data, opts...)
}

// work starts a worker whose deliveries the test settles manually.
func (p *fixture) work(execution, route string, opts ...client.WorkOption) (<-chan harness.ManualDelivery, *client.Worker) {
	p.Helper()
	return harness.WorkManually(p, p.client, execution, route, opts...)
}

// awaitSettled waits until every message of a route is acknowledged or dead-lettered, with the
// given number of dead letters.
func (p *fixture) awaitSettled(execution, route string, dead int64) {
	p.Helper()
	p.mesh.AwaitDead(execution, route, dead)
}

// backlog returns the backlog of a subscription, or -1 if the subscription does not exist.
func (p *fixture) backlog(topic, subscription string) int64 {
	p.Helper()
	s, there := p.server.Subscriptions(p, p.namespace, topic)[subscription]
	if !there {
		return -1
	}
	return s.Backlog
}

var errFails = errors.New("no luck")
