//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestSameBroker: a RabbitMQ is known again by what it is. It is not named twice, its
// names stay what they are, and under another address it has what it had.
func TestSameBroker(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	alias := strings.Replace(address, "127.0.0.1", "localhost", 1)
	if alias == address {
		t.Fatalf("%s has no other name", address)
	}
	m := mesh(t, address)
	c := m.Connect()
	harness.Publish(t, c, client.Queue("same", "tasks"), "x")
	for what, text := range map[string]string{
		"CONFLICT: other ":    "brokers:\n  other: {name: rabbitmq, config: {amqp_url: " + alias + "}}\n",
		"CONFLICT: rabbitmq ": "adapter: {name: rabbitmq, config: {amqp_url: " + address + ", prefix: other}}\n",
	} {
		said := m.Run("config", "apply", harness.Configuration(t, text))
		if said.Code == 0 || !strings.Contains(said.Stderr, strings.Fields(what)[0]) || !strings.Contains(said.Stderr, strings.Fields(what)[1]) {
			t.Errorf("applying\n%s: %+v", text, said)
		}
	}
	m.Apply("adapter: {name: rabbitmq, config: {amqp_url: " + alias + "}}\n")
	if all := m.Brokers(); len(all) != 2 || !strings.Contains(all["rabbitmq"].Place, "localhost") || all["rabbitmq"].Ready != 1 {
		t.Errorf("the brokers are %+v", all)
	}
	got := make(chan string, 2)
	harness.Work(t, c, "same", "tasks", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	})
	if data := harness.Receive(t, "what was there", got); data != "x" {
		t.Errorf("got %q", data)
	}
}

// TestNamedTwice: a mesh does not start with one RabbitMQ under two names, says so, and
// starts with all that is there once one of them is taken out.
func TestNamedTwice(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	entry := func(name, address string) string {
		return fmt.Sprintf("brokers: {%s: {name: rabbitmq, config: {amqp_url: %q}}}\nroutes: [{pattern: /queue/twice/**, broker: %s}]\n", name, address, name)
	}
	m := harness.Start(t, "--config", harness.Configuration(t, entry("one", address)))
	harness.Publish(t, m.Connect(), client.Queue("twice", "tasks"), "x")
	m.Terminate()
	m.Exit(harness.Guard)
	stopped := func(text string) {
		t.Helper()
		if said := m.Run("config", "--data", m.Data, "apply", harness.Configuration(t, text)); said.Code != 0 {
			t.Fatalf("applying\n%s: %+v", text, said)
		}
	}
	stopped(entry("other", strings.Replace(address, "127.0.0.1", "localhost", 1)))
	failing := harness.Up(t, m.Data)
	if code := failing.Exit(harness.Guard); code != 3 {
		t.Errorf("it ends with %d", code)
	}
	for _, part := range []string{"CONFLICT", "one (", "other (", "one and the same broker", "have one of the entries drain", "--data"} {
		if said := failing.Output(); !strings.Contains(said, part) {
			t.Errorf("%q is not in what it says: %s", part, said)
		}
	}
	stopped("brokers: {one: {state: draining}}\n")
	m.RestartWith()
	c, got := m.Connect(), make(chan string, 2)
	harness.Work(t, c, "twice", "tasks", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	})
	if data := harness.Receive(t, "what was there", got); data != "x" {
		t.Errorf("got %q", data)
	}
	m.AwaitDead("twice", "tasks", 0)
	harness.Await(t, "what is named twice to be empty, and retired", func() bool { return m.Run("broker", "retire", "one").Code == 0 })
	harness.Publish(t, c, client.Queue("twice", "tasks"), "y")
	if data := harness.Receive(t, "what comes after it", got); data != "y" {
		t.Errorf("got %q", data)
	}
	m.AwaitDead("twice", "tasks", 0)
}

// TestRouteToTooLongAName: a route does not lead a subscriber to RabbitMQ whose queue
// could have no name there: its topic goes on where it is.
func TestRouteToTooLongAName(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	brokers := fmt.Sprintf("brokers:\n  orders: {name: rabbitmq, config: {amqp_url: %s}}\n", address)
	m := harness.Start(t, "--config", harness.Configuration(t, brokers))
	c := m.Connect()
	got := make(chan string, 2)
	topic, long := strings.Repeat("t", 40), strings.Repeat("k", 200)
	if _, err := c.Observe(t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}, client.ID(long)); err != nil {
		t.Fatal(err)
	}
	said := m.Run("config", "apply", harness.Configuration(t, "routes:\n  - {pattern: /topic/"+topic+", broker: orders}\n"))
	if said.Code == 0 || !strings.Contains(said.Stderr, "INVALID_NAME") || !strings.Contains(said.Stderr, long) {
		t.Errorf("the route is taken: %+v", said)
	}
	harness.Publish(t, c, client.Topic(topic), "x")
	harness.Receive(t, "the observer's copy", got)
}
