//go:build integration

package brokers_test

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestOrderOverAChangeAtRest: routes lead elsewhere while the mesh is stopped and their
// broker is away. What a queue in order has there runs first once the broker is back,
// whether somebody works on the queue meanwhile, has before, or never did.
func TestOrderOverAChangeAtRest(t *testing.T) {
	t.Parallel()
	at, err := url.Parse(live.SharedRabbitMQ(t).VirtualHost(t))
	if err != nil {
		t.Fatal(err)
	}
	link := harness.NewProxy(t, at.Host)
	at.Host = link.Address()
	m := harness.Start(t)
	m.Apply(fmt.Sprintf("brokers: {far: {name: rabbitmq, config: {amqp_url: %q}}}\nroutes: [{pattern: /queue/rest/**, broker: far}]\n", at))
	worked, fresh, waited := &sequence{to: client.Queue("rest", "worked")}, &sequence{to: client.Queue("rest", "fresh")}, &sequence{to: client.Queue("rest", "waited")}
	all := []*sequence{worked, fresh, waited}
	c := m.Connect()
	if err := harness.Work(t, c, "rest", "worked", worked.run, client.FIFO()).Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		s.more(t, c, "far", 3)
	}
	link.Part()
	m.Terminate()
	m.Exit(harness.Guard)
	without := harness.Configuration(t, "{brokers: {far: {state: draining}}, routes: []}")
	if changed := m.Run("config", "--data", m.Data, "apply", without); changed.Code != 0 {
		t.Fatalf("the change is refused: %+v", changed)
	}
	m.Restart()
	c = m.Connect()
	harness.Work(t, c, "rest", "waited", waited.run, client.FIFO())
	for _, s := range all {
		s.more(t, c, "builtin", 2)
	}
	link.Join()
	harness.Work(t, c, "rest", "worked", worked.run, client.FIFO())
	harness.Work(t, c, "rest", "fresh", fresh.run, client.FIFO())
	for _, s := range all {
		s.end(t)
	}
}
