//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// A broker is recognized under another address and keeps its messages. Adding it a second time or
// changing its prefix is rejected.
func TestBrokerIdentity_SurvivesAddressChange(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	alias := strings.Replace(address, "127.0.0.1", "localhost", 1)
	if alias == address {
		t.Fatalf("cannot derive an alias for %s", address)
	}
	m := startMesh(t, address)
	c := m.Connect()
	harness.Publish(t, c, client.Queue("same", "tasks"), "x")
	for what, text := range map[string]string{
		"CONFLICT: other ":    "brokers:\n  other: {name: rabbitmq, config: {amqp_url: " + alias + "}}\n",
		"CONFLICT: rabbitmq ": "adapter: {name: rabbitmq, config: {amqp_url: " + address + ", prefix: other}}\n",
	} {
		out := m.Run("config", "apply", harness.WriteConfig(t, text))
		if out.Code == 0 || !strings.Contains(out.Stderr, strings.Fields(what)[0]) || !strings.Contains(out.Stderr, strings.Fields(what)[1]) {
			t.Errorf("applying\n%s: %+v", text, out)
		}
	}
	m.Apply("adapter: {name: rabbitmq, config: {amqp_url: " + alias + "}}\n")
	if all := m.Brokers(); len(all) != 2 || !strings.Contains(all["rabbitmq"].Address, "localhost") || all["rabbitmq"].Ready != 1 {
		t.Errorf("the brokers are %+v", all)
	}
	got := make(chan string, 2)
	harness.Work(t, c, "same", "tasks", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	})
	if data := harness.Receive(t, "the existing message", got); data != "x" {
		t.Errorf("got %q", data)
	}
}

// A mesh does not start with one RabbitMQ configured under two names. After one entry is set to
// draining, it starts with all messages.
func TestBrokerIdentity_DuplicateEntryFailsStartup(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	entry := func(name, address string) string {
		return fmt.Sprintf("brokers: {%s: {name: rabbitmq, config: {amqp_url: %q}}}\nroutes: [{pattern: /queue/twice/**, broker: %s}]\n", name, address, name)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, entry("one", address)))
	harness.Publish(t, m.Connect(), client.Queue("twice", "tasks"), "x")
	m.Terminate()
	m.Exit(harness.Timeout)
	stopped := func(text string) {
		t.Helper()
		if out := m.Run("config", "--data", m.Data, "apply", harness.WriteConfig(t, text)); out.Code != 0 {
			t.Fatalf("applying\n%s: %+v", text, out)
		}
	}
	stopped(entry("other", strings.Replace(address, "127.0.0.1", "localhost", 1)))
	failing := harness.Up(t, m.Data)
	if code := failing.Exit(harness.Timeout); code != 3 {
		t.Errorf("unexpected exit code %d", code)
	}
	for _, part := range []string{"CONFLICT", "one (", "other (", "are the same broker", "set one entry to drain", "--data"} {
		if out := failing.Output(); !strings.Contains(out, part) {
			t.Errorf("output does not contain %q: %s", part, out)
		}
	}
	stopped("brokers: {one: {state: draining}}\n")
	m.RestartWith()
	c, got := m.Connect(), make(chan string, 2)
	harness.Work(t, c, "twice", "tasks", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	})
	if data := harness.Receive(t, "the existing message", got); data != "x" {
		t.Errorf("got %q", data)
	}
	m.AwaitDead("twice", "tasks", 0)
	harness.Await(t, "the duplicate entry to be retired", func() bool { return m.Run("broker", "retire", "one").Code == 0 })
	harness.Publish(t, c, client.Queue("twice", "tasks"), "y")
	if data := harness.Receive(t, "the next message", got); data != "y" {
		t.Errorf("got %q", data)
	}
	m.AwaitDead("twice", "tasks", 0)
}

// A route is rejected if a subscriber's queue name would be too long for RabbitMQ. The topic keeps
// working on its current broker.
func TestRouting_RejectsTooLongQueueName(t *testing.T) {
	t.Parallel()
	address := live.SharedRabbitMQ(t).VirtualHost(t)
	brokers := fmt.Sprintf("brokers:\n  orders: {name: rabbitmq, config: {amqp_url: %s}}\n", address)
	m := harness.Start(t, "--config", harness.WriteConfig(t, brokers))
	c := m.Connect()
	got := make(chan string, 2)
	topic, long := strings.Repeat("t", 40), strings.Repeat("k", 200)
	if _, err := c.Observe(t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}, client.ObserverID(long)); err != nil {
		t.Fatal(err)
	}
	out := m.Run("config", "apply", harness.WriteConfig(t, "routes:\n  - {pattern: /topic/"+topic+", broker: orders}\n"))
	if out.Code == 0 || !strings.Contains(out.Stderr, "INVALID_NAME") || !strings.Contains(out.Stderr, long) {
		t.Errorf("got %+v, want INVALID_NAME", out)
	}
	harness.Publish(t, c, client.Topic(topic), "x")
	harness.Receive(t, "the observer's copy", got)
}
