//go:build integration

package pulsar_test

import (
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestStall_ReportsExclusiveExternalConsumer(t *testing.T) {
	t.Parallel()
	const queue, cause = "/queue/stall/tasks", wire.StallExternalConsumer
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	adapter := "adapter: " + brokerConfig(server.URL(), server, namespace, loadDelayMs, "native") + "\n"
	m := harness.Start(t, "--log-level", "info", "--config", harness.WriteConfig(t, harness.ShortStallThreshold+adapter))
	p := &fixture{T: t, mesh: m, server: server, namespace: namespace, client: m.Connect()}
	p.publish(client.Queue("stall", "tasks"), "x")
	external, err := p.externalClient().Subscribe(pulsar.ConsumerOptions{
		Topic: p.topic("queue:stall:tasks"), SubscriptionName: "waybill", Type: pulsar.Exclusive,
	})
	if err != nil {
		t.Fatal(err)
	}
	deliveries, _ := p.work("stall", "tasks")
	m.AwaitStall(queue, cause)
	external.Close()
	harness.Receive(t, "the message that the external consumer withheld", deliveries).End <- nil
	m.AwaitStallEnd(queue, cause)
}
