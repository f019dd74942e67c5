//go:build integration

package rabbitmq_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test needs its own broker, so only `make soak-rabbitmq` runs it.
func TestSoakBackpressure_DiskAlarm(t *testing.T) {
	t.Parallel()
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

// RabbitMQ refuses a write to a queue that has reached its length limit with a nack, which has no reason.
func TestBackpressure_MaxLength(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	p.server.Admin(t, http.MethodPut, "/api/policies/"+p.vhost()+"/limited",
		map[string]any{"pattern": "^queue:limited:r$", "definition": map[string]any{"max-length": 1}, "apply-to": "queues"}, nil)
	const dlq = "queue:limited:r.dlq" // a classic queue, because a quorum queue can exceed its limit
	if _, err := p.channel().QueueDeclare(dlq, true, false, false, false, amqp.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"}); err != nil {
		t.Fatal(err)
	}
	p.put(dlq, amqp.Publishing{Body: []byte("x")})
	harness.Await(t, "a publish to be refused with the limit", func() bool {
		_, err := p.client.PublishMany(t.Context(), []client.Message{{To: client.Queue("limited", "r")}}) // Publish would retry for seconds
		return strings.Contains(fmt.Sprint(err), "queue:limited:r, which has reached max-length")
	})
	if got := fmt.Sprint(p.mesh.Brokers()); !strings.Contains(got, "max-length") {
		t.Errorf("got the brokers %s, want a warning about the limit", got)
	}

	// The dead-letter queue is full too, so the mesh must store this dead letter.
	harness.Receive(t, "a delivery", p.work("limited", "r")).End <- client.Reject(errFails)
	harness.Await(t, "the second dead letter", func() bool { return p.mesh.Queue("limited", "r").Dead == 2 })
}
