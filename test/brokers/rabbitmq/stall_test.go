//go:build integration

package rabbitmq_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestStalledQueue_ReportsRefusedConnectionAndExternalConsumer(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at := server.VirtualHost(t)
	config := harness.WriteConfig(t, harness.ShortStallThreshold+"adapter: {name: rabbitmq, config: {amqp_url: '"+at+"'}}\n")
	m := harness.Start(t, "--shards", "1", "--log-level", "info", "--config", config)
	p := &fixture{T: t, mesh: m, server: server, amqp: at, client: m.Connect()}
	p.stallByConnectionLimit()
	p.stallByActiveConsumer()
}

// stallByConnectionLimit refuses the connection that the router opens for its first consumer.
func (p *fixture) stallByConnectionLimit() {
	const queue, cause = "/queue/stall/limit", wire.StallConsumerRefused
	p.publish("stall", "limit", "x")
	p.mesh.Process().AwaitOutput(regexp.MustCompile(`msg=connected.*connection=inspect`))
	p.mesh.Process().AwaitOutput(regexp.MustCompile(`(?s)(msg=connected[^\n]*connection=probe.*){4}`))
	limit := "/api/vhost-limits/" + p.vhost() + "/max-connections"
	p.server.Admin(p, http.MethodPut, limit, map[string]int{"value": 0}, nil)
	deliveries := p.work("stall", "limit")
	p.mesh.Process().AwaitOutput(regexp.MustCompile(`failed to open an additional broker connection.*consume`))
	if stall := p.mesh.AwaitStall(queue, cause); !strings.Contains(stall.Detail, "connection for consumers") {
		p.Errorf("got the detail %q, want the refused connection", stall.Detail)
	}
	p.server.Admin(p, http.MethodDelete, limit, nil, nil)
	harness.Receive(p, "the message", deliveries).End <- nil
	p.mesh.AwaitStallEnd(queue, cause)
}

// stallByActiveConsumer lets another client become the single active consumer of a FIFO queue.
func (p *fixture) stallByActiveConsumer() {
	const queue, cause = "/queue/stall/fifo", wire.StallExternalConsumer
	deliveries, worker := harness.WorkManually(p, p.client, "stall", "fifo", client.FIFO())
	harness.Await(p, "the queue to be FIFO", func() bool { return p.mesh.Queue("stall", "fifo").Consumers == 1 })
	p.publish("stall", "fifo", "declares the queue", client.MessageGroup("g"))
	harness.Receive(p, "the first message", deliveries).End <- nil
	p.mesh.AwaitDead("stall", "fifo", 0)
	if err := worker.Stop(p.Context()); err != nil {
		p.Fatal(err)
	}
	external := p.channel()
	if err := external.Qos(1, 0, false); err != nil {
		p.Fatal(err)
	}
	held, err := external.Consume("queue:stall:fifo", "external", false, false, false, false, nil)
	if err != nil {
		p.Fatal(err)
	}
	p.publish("stall", "fifo", "held", client.MessageGroup("g"))
	harness.Receive(p, "the external delivery", held)
	p.publish("stall", "fifo", "ready", client.MessageGroup("g"))
	deliveries = p.work("stall", "fifo", client.FIFO())
	p.mesh.AwaitStall(queue, cause)
	if err := external.Close(); err != nil {
		p.Fatal(err)
	}
	for range 2 {
		harness.Receive(p, "a message that the external consumer withheld", deliveries).End <- nil
	}
	p.mesh.AwaitStallEnd(queue, cause)
}
