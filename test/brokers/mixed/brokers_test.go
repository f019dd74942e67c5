//go:build integration

// Package mixed_test tests meshes that use several brokers at once through routing patterns, and
// meshes that use each broker alone.
package mixed_test

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// artemisMu serializes access to the shared Artemis, which is cleared when a test that uses it
// ends.
var artemisMu sync.Mutex

// sharedArtemis waits for exclusive use of the shared Artemis and returns it.
func sharedArtemis(t *testing.T) *live.Artemis {
	t.Helper()
	artemisMu.Lock()
	t.Cleanup(artemisMu.Unlock)
	return live.SharedArtemis(t)
}

var errFails = errors.New("no luck")

// kind describes a broker type under test.
type kind struct {
	name string
	// start provisions a broker for the test and returns its configuration as YAML.
	start func(t *testing.T) string
}

// redis supports only topics and delivers only to connected subscribers.
var redis = kind{name: "redis", start: func(t *testing.T) string {
	return fmt.Sprintf("{name: redis, config: {redis_url: %q}}", live.SharedRedis(t).URL())
}}

// kinds lists the durable brokers.
var kinds = []kind{
	{name: "builtin", start: func(*testing.T) string { return "{name: builtin}" }},
	{name: "rabbitmq", start: func(t *testing.T) string {
		return fmt.Sprintf("{name: rabbitmq, config: {amqp_url: %q}}", live.SharedRabbitMQ(t).VirtualHost(t))
	}},
	{name: "artemis", start: func(t *testing.T) string {
		return fmt.Sprintf("{name: artemis, config: {url: %q}}", sharedArtemis(t).URL())
	}},
	{name: "pulsar", start: func(t *testing.T) string {
		return pulsarConfig(t, live.SharedPulsar(t))
	}},
}

func pulsarConfig(t *testing.T, p *live.Pulsar) string {
	t.Helper()
	return pulsarConfigIn(p, p.Namespace(t))
}

func pulsarConfigIn(p *live.Pulsar, namespace string) string {
	return fmt.Sprintf("{name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s, negative_ack_redelivery_delay_ms: %d}}",
		p.URL(), p.AdminURL(), live.Tenant, namespace, backoff.Milliseconds())
}

var loopback = regexp.MustCompile(`127\.0\.0\.1:\d+`)

// startForProxy provisions a broker. It returns the broker's address and a function that builds the
// mesh arguments for reaching it through a proxy.
func (k kind) startForProxy(t *testing.T) (address string, via func(relay string) []string) {
	t.Helper()
	entry := k.start(t)
	address = loopback.FindString(entry)
	return address, func(relay string) []string {
		return []string{"--config", harness.WriteConfig(t, "adapter: "+strings.Replace(entry, address, relay, 1))}
	}
}

// broker returns the name of this broker in a mesh with all brokers. The builtin broker cannot be
// renamed.
func (k kind) broker() string {
	if k.name == "builtin" {
		return k.name
	}
	return "the-" + k.name
}

// execution, topic and queue return names that are routed to this broker.
func (k kind) execution() string { return k.name + "-run" }
func (k kind) topic() string     { return k.name + ".orders" }
func (k kind) queue() string     { return k.name + "-jobs" }

// startOnAllBrokers starts a mesh with a route to every broker.
func startOnAllBrokers(t *testing.T) *harness.Mesh {
	t.Helper()
	var brokers, routes strings.Builder
	has := func(k kind, patterns ...string) {
		fmt.Fprintf(&brokers, "  %s: %s\n", k.broker(), k.start(t))
		for _, pattern := range patterns {
			fmt.Fprintf(&routes, "  - {pattern: %s, broker: %s}\n", fmt.Sprintf(pattern, k.name), k.broker())
		}
	}
	for _, k := range kinds[1:] { // builtin needs no entry
		has(k, "/queue/%s-*/**", "/topic/%s.**", "/jobs/%s-*")
	}
	has(redis, "/topic/%s.**")
	return harness.Start(t, "--config", harness.WriteConfig(t, "adapter: {name: builtin}\nbrokers:\n"+brokers.String()+"routes:\n"+routes.String()))
}

// retryTransient retries try on UNAVAILABLE and TIMEOUT errors. Creating a queue on a broker can be
// slow, especially on a loaded machine.
func retryTransient(t testing.TB, what string, try func() error) {
	t.Helper()
	harness.Await(t, what, func() bool {
		err := try()
		if code := protocol.CodeOf(err); err != nil && code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			t.Fatalf("%s: %v", what, err)
		}
		return err == nil
	})
}

func observe(t testing.TB, c *client.Client, topic string, h client.Handler, opts ...client.WorkOption) {
	t.Helper()
	retryTransient(t, "the observer", func() error {
		_, err := c.Observe(t.Context(), topic, h, opts...)
		return err
	})
}

// publish retries with a dedup id, so the message is stored once.
func publish(t testing.TB, c *client.Client, to client.Destination, data string, opts ...client.PublishOption) (r *client.Receipt) {
	t.Helper()
	opts = append(opts, client.DedupID(nuid.Next()))
	retryTransient(t, "the publish", func() (err error) {
		r, err = c.Publish(t.Context(), to, []byte(data), opts...)
		return err
	})
	return r
}
