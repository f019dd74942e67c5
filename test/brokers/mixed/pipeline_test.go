//go:build integration

package mixed_test

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// onPrivateBrokers runs test on a mesh for each durable broker. The builtin broker is killed with its mesh.
func onPrivateBrokers(t *testing.T, test func(t *testing.T, m *harness.Mesh, killBroker func())) {
	t.Helper()
	onRemote := func(t *testing.T, server killableBroker, args []string) {
		t.Helper()
		m := harness.Start(t, args...)
		test(t, m, brokerKill(t, m, server))
		m.NothingMissing()
	}
	t.Run("builtin", func(t *testing.T) {
		m := harness.Start(t)
		test(t, m, meshKill(m))
		m.Balanced()
	})
	t.Run("rabbitmq", func(t *testing.T) {
		server := live.StartRabbitMQ(t)
		onRemote(t, server, harness.OnRabbitMQ(t, server.VirtualHost(t)))
	})
	t.Run("artemis", func(t *testing.T) {
		server := live.StartArtemis(t)
		onRemote(t, server, harness.OnArtemis(t, server.URL()))
	})
	t.Run("pulsar", func(t *testing.T) {
		server := live.StartPulsar(t)
		onRemote(t, server, []string{"--config", harness.WriteConfig(t, "adapter: "+pulsarConfig(t, server))})
	})
}

func TestPipeline_SurvivesRouterAndBrokerKills(t *testing.T) {
	onPrivateBrokers(t, func(t *testing.T, m *harness.Mesh, killBroker func()) {
		harness.RunPipeline(t, m, meshKill(m), killBroker, meshKill(m))
	})
}

func TestPipeline_SpansThreeBrokers(t *testing.T) {
	rabbit, artemis, pulsar := live.StartRabbitMQ(t), live.StartArtemis(t), live.StartPulsar(t)
	m := harness.Start(t, "--config", harness.WriteConfig(t, fmt.Sprintf(`
brokers:
  first: {name: rabbitmq, config: {amqp_url: %q}}
  second: {name: artemis, config: {url: %q}}
  third: %s
routes:
  - {pattern: /queue/*/split, broker: first}
  - {pattern: /queue/*/parse, broker: second}
  - {pattern: /queue/*/index, broker: third}
`, rabbit.VirtualHost(t), artemis.URL(), pulsarConfig(t, pulsar))))
	harness.RunPipeline(t, m, brokerKill(t, m, artemis), brokerKill(t, m, pulsar), brokerKill(t, m, rabbit))
	m.NothingMissing()
}

// killableBroker is a broker that only one test uses.
type killableBroker interface {
	Kill(t testing.TB)
	Start(t testing.TB)
}

func meshKill(m *harness.Mesh) func() {
	return func() {
		m.Kill()
		m.Restart()
	}
}

func brokerKill(t *testing.T, m *harness.Mesh, server killableBroker) func() {
	t.Helper()
	return func() {
		server.Kill(t)
		server.Start(t)
		harness.Await(t, "the mesh to reconnect", m.Ready)
	}
}
