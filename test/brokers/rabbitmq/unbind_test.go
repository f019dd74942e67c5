//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// A topic migrates while RabbitMQ is unavailable, so unbinding its queue fails. The shard's next
// owner must retry the unbind.
func TestUnbind_IsRetriedAfterFailover(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at, err := url.Parse(server.VirtualHost(t))
	if err != nil {
		t.Fatal(err)
	}
	vhost := strings.TrimPrefix(at.Path, "/")
	link := harness.NewLink(t, at.Host)
	at.Host = link.Address()
	m := harness.Start(t, "--config", harness.WriteConfig(t, fmt.Sprintf("brokers: {far: {name: rabbitmq, config: {amqp_url: %q}}}\nroutes: [{pattern: /topic/far.**, broker: far}]\n", at)))
	c, got := m.Connect(), make(chan string, 1)
	if _, err := c.Observe(t.Context(), "far.orders", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}, client.ObserverID("audit")); err != nil {
		t.Fatal(err)
	}
	bound := func() bool {
		var all []struct{ Source, Destination string }
		server.Admin(t, "GET", "/api/bindings/"+url.PathEscape(vhost), nil, &all)
		for _, b := range all {
			if strings.Contains(b.Source, "far.orders") && strings.Contains(b.Destination, "audit") {
				return true
			}
		}
		return false
	}
	if !bound() {
		t.Fatal("the observer's queue is not bound to its topic")
	}
	m.Apply("routes: []\n")
	link.Cut()
	harness.Await(t, "the unbinding to fail", func() bool { return strings.Contains(m.Process().Output(), "failed to unbind queue from topic") })
	m.Kill()
	link.Restore()
	m.Restart()
	harness.Await(t, "the queue to be unbound", func() bool { return !bound() })
	harness.Publish(t, c, client.Topic("far.orders"), "x")
	if data := harness.Receive(t, "the message on the new broker", got); data != "x" {
		t.Errorf("got %q", data)
	}
}
