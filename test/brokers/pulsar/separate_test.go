//go:build integration

package pulsar_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The router and the retry service are killed in turn under load. One queue delays retries on the
// broker and the other in the mesh. No message may be lost or delivered early.
func TestServiceKill_LosesNoDelayedMessage(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	m := harness.StartSeparate(t, nil)
	m.Apply(fmt.Sprintf(`adapter: %s
brokers:
  held: %s
routes:
  - {pattern: /queue/held/**, broker: held}
`, brokerConfig(server.URL(), server, server.Namespace(t), loadDelayMs, "native"), brokerConfig(server.URL(), server, server.Namespace(t), loadDelayMs, "mesh")))
	var loads []*harness.Load
	for _, execution := range []string{"here", "held"} {
		loads = append(loads, harness.StartLoad(t, m.Mesh, execution, loadDelayMs*time.Millisecond))
	}
	for range harness.Rounds(t, 3, 20) {
		for _, name := range []string{"router-1", "retry-1"} {
			for _, l := range loads {
				l.Progress(harness.Random(t).Int64N(50))
			}
			service := m.Instance(name)
			restart := func() {
				service.Kill()
				service.Start()
			}
			loads[0].Fault(func() { loads[1].Fault(restart) })
		}
	}
	m.AwaitReady()
	for _, l := range loads {
		l.Progress(100)
		l.Finish()
	}
}
