//go:build integration

package skew_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test is not parallel, because a broker that is starved of CPU misses its heartbeats.
func TestRabbitMQ_UpgradesAndRollsBack(t *testing.T) {
	old, next := harness.Baseline(t), buildUnderTest(t)
	rabbit := live.StartRabbitMQ(t)
	amqp := rabbit.VirtualHost(t)
	d := startDeployment(t, old, next, "adapter: {name: rabbitmq, config: {amqp_url: '"+amqp+"'}}\n")
	url := d.mesh.URL
	replace := func(step string, from, to *harness.Build) {
		run(t, from, url, "pub", "queue", step+"/ready", "ready-payload")
		run(t, from, url, "pub", "queue", step+"/delayed", "delayed-payload", "--delay", "1h")
		d.deploy(step, all(to))
		run(t, to, url, "message", "delayed", "release", step+"/delayed")
		for _, route := range []string{"ready", "delayed"} {
			expect(t, to, url, route+"-payload", "work", step+"/"+route, "--count", "1")
		}
	}
	replace("upgrade", old, next)
	replace("rollback", next, old)
	d.workload.Finish()
	if got := rabbit.Control(t, "list_queues", "--vhost", amqp[strings.LastIndex(amqp, "/")+1:], "name"); !strings.Contains(got, "standard0") {
		t.Errorf("got these queues on RabbitMQ, want those of the workload:\n%s", got)
	}
}
