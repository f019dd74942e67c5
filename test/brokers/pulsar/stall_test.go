//go:build integration

package pulsar_test

import (
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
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

// The admin API has its own port, and keeps responding.
func TestDiagnostic_FailsWithoutBinaryPort(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	link := harness.NewLink(t, server.Address())
	p := newFixtureVia(t, "pulsar://"+link.Address(), server, loadDelayMs)
	for _, fault := range []func(){link.Cut, link.HalfOpen} {
		fault()
		harness.Await(t, "the broker to be unavailable", func() bool { return !p.mesh.Ready() })
		if out := p.mesh.Run("mesh", "diagnose"); out.Code != 1 || !strings.Contains(out.Stdout, "FAILED  broker pulsar") {
			t.Errorf("got %+v, want exit code 1 and a failed broker", out)
		}
		link.Restore()
		harness.Await(t, "the broker to be available", p.mesh.Ready)
	}
}
