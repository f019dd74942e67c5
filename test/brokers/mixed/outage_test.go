//go:build integration

package mixed_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Messages on remote brokers are included in all counts. During an outage they are reported as
// unknown, not as missing, and they reappear when the broker returns.
func TestBrokerOutage_ReportsMessagesAsUnknown(t *testing.T) { //nolint:tparallel // the subtests compare mesh-wide counts
	t.Parallel()
	rabbit, artemis := live.SharedRabbitMQ(t), sharedArtemis(t)
	links := map[string]*harness.Link{"rabbit": harness.NewLink(t, rabbit.Address()), "stomp": harness.NewLink(t, artemis.Address())}
	at := strings.Replace(rabbit.VirtualHost(t), rabbit.Address(), links["rabbit"].Address(), 1)
	config := fmt.Sprintf(`adapter: {name: builtin}
brokers:
  rabbit: {name: rabbitmq, config: {amqp_url: %q}}
  stomp: {name: artemis, config: {url: %q}}
routes:
  - {pattern: /queue/on-rabbit/**, broker: rabbit}
  - {pattern: /queue/on-stomp/**, broker: stomp}
`, at, strings.Replace(artemis.URL(), artemis.Address(), links["stomp"].Address(), 1))
	m := harness.Start(t, "--config", harness.WriteConfig(t, config))
	for name, link := range links {
		t.Run(name, func(t *testing.T) {
			left := m.For(t).NewOutageFixture(name, "on-"+name, true)
			left.CheckCounted()
			link.Cut()
			left.CheckUnknown()
			link.Restore()
			left.CheckRecovered()
		})
	}
}

func TestStartup_ToleratesSlowFirstConnection(t *testing.T) {
	t.Parallel()
	address, via := kinds[1].startForProxy(t)
	var connections atomic.Int64
	relay := harness.NewTap(t, address, func() func(harness.Direction, []byte) {
		first := connections.Add(1) == 1
		return func(harness.Direction, []byte) {
			if first {
				<-t.Context().Done()
			}
		}
	})
	harness.Start(t, via(relay.Address())...).CheckRoundTrip("slow", "start", kinds[1].name)
}
