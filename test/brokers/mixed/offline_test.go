//go:build integration

package mixed_test

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The routing changes while the mesh is stopped and the old broker is unavailable. Messages on the
// old broker must be delivered first, whether the queue's worker started before, during or after
// the outage.
func TestFIFO_KeepsOrderAcrossOfflineRouteChange(t *testing.T) {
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
	if err := harness.Work(t, c, "rest", "worked", worked.handle, client.FIFO()).Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		s.publishMore(t, c, "far", 3)
	}
	link.Partition()
	m.Terminate()
	m.Exit(harness.Timeout)
	without := harness.WriteConfig(t, "{brokers: {far: {state: draining}}, routes: []}")
	if changed := m.Run("config", "--data", m.Data, "apply", without); changed.Code != 0 {
		t.Fatalf("config apply failed: %+v", changed)
	}
	m.Restart()
	c = m.Connect()
	harness.Work(t, c, "rest", "waited", waited.handle, client.FIFO())
	for _, s := range all {
		s.publishMore(t, c, "builtin", 2)
	}
	link.Heal()
	harness.Work(t, c, "rest", "worked", worked.handle, client.FIFO())
	harness.Work(t, c, "rest", "fresh", fresh.handle, client.FIFO())
	for _, s := range all {
		s.finish(t)
	}
}
