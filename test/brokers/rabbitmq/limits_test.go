//go:build integration

package rabbitmq_test

import (
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The URL lowers the negotiated channel_max, as the broker's setting would.
func TestChannelMax_DoesNotLimitConsumedQueues(t *testing.T) {
	t.Parallel()
	const channelMax = 14
	at := live.SharedRabbitMQ(t).VirtualHost(t) + "?channel_max=" + strconv.Itoa(channelMax)
	m := harness.Start(t, append(harness.OnRabbitMQ(t, at), "--shards", "1")...)
	p := &fixture{T: t, mesh: m, client: m.Connect()}
	routes := make([]<-chan harness.ManualDelivery, channelMax+1)
	for i := range routes {
		routes[i] = p.work("wide", strconv.Itoa(i), client.Concurrency(1))
	}
	for i, deliveries := range routes {
		p.publish("wide", strconv.Itoa(i), "x")
		harness.Receive(t, "a delivery on route "+strconv.Itoa(i), deliveries).End <- nil
	}
}
