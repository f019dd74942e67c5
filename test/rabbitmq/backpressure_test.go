//go:build integration

package rabbitmq_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/conformance"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test needs its own broker, so only `make soak-rabbitmq` runs it.
func TestBackpressure_DiskAlarm(t *testing.T) {
	t.Parallel()
	if harness.Soak(t) == 0 {
		return
	}
	server := live.StartRabbitMQ(t)
	m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(rabbitmq.Name, map[string]any{"amqp_url": server.VirtualHost(t)})})
	brokertest.RunBackpressure(t, m.Target(rabbitmq.Name, rabbitmq.Capabilities), brokertest.Limit{Name: "low on disk", BrokerWide: true, Apply: func(t *testing.T, _ string) func() {
		setLimit := func(bytes string) { // get_alarms returns after the connections have been notified
			server.Control(t, "eval", "rabbit_disk_monitor:set_disk_free_limit("+bytes+"), rabbit_alarm:get_alarms().")
		}
		setLimit("1 bsl 60")
		return func() { setLimit("1") }
	}})
}
