//go:build integration

package rabbitmq_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestServer_RunsSelectedMajorVersion(t *testing.T) {
	t.Parallel()
	p := &fixture{T: t, amqp: live.SharedRabbitMQ(t).VirtualHost(t)}
	version, _ := p.connection().Properties["version"].(string)
	t.Logf("RabbitMQ %s", version)
	if want := live.RabbitMQMajor(); !strings.HasPrefix(version, want+".") {
		t.Errorf("got RabbitMQ %q, want %s.x", version, want)
	}
}

// The queues have the arguments that Waybill declares on RabbitMQ 3, so RabbitMQ 4 applies its default
// limit of 20 deliveries to them.
func TestDeliveryLimit_QueuesOfVersion3KeepDeadLetters(t *testing.T) {
	t.Parallel()
	const queue, dead, holding, listings = "queue:e:r", "queue:e:r.dlq", "queue:e:r.retry.10", 23
	server := live.SharedRabbitMQ(t)
	p := &fixture{T: t, server: server, amqp: server.VirtualHost(t)}
	isVersion4 := live.RabbitMQMajor() == "4"
	if isVersion4 { // before the queues exist, because a policy takes effect asynchronously
		server.Admin(t, http.MethodPut, "/api/policies/"+p.vhost()+"/waybill",
			map[string]any{"pattern": `^(queue:|iii\.)`, "definition": map[string]any{"delivery-limit": -1}, "apply-to": "quorum_queues"}, nil)
	}
	ch := p.channel()
	for name, args := range map[string]amqp.Table{
		dead:    {},
		queue:   {"x-dead-letter-exchange": "iii.dlx", "x-dead-letter-routing-key": dead},
		holding: {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, "x-message-ttl": int64(10)},
	} {
		if args["x-queue-type"] = "quorum"; name != dead {
			args["x-overflow"], args["x-dead-letter-strategy"] = "reject-publish", "at-least-once"
		}
		if _, err := ch.QueueDeclare(name, true, false, false, false, args); err != nil {
			t.Fatal(err)
		}
	}
	p.mesh = harness.Start(t, harness.OnRabbitMQ(t, p.amqp, "delivery_limit_policy: true")...)
	p.client = p.mesh.Connect()
	deliveries := p.work("e", "r", client.MaxRetries(2), client.Backoff(10*time.Millisecond))
	p.publish("e", "r", "x")
	for range 2 {
		harness.Receive(t, "an attempt", deliveries).End <- errFails
	}
	p.mesh.AwaitDead("e", "r", 1)
	if all := p.queues(); len(all) != 3 {
		t.Errorf("got queues %v, want only the existing three", all)
	}
	name := p.mesh.Queue("e", "r").Queue
	for range listings {
		if got := p.mesh.DeadLetters(name); len(got) != 1 {
			t.Fatalf("got %d dead letters, want 1", len(got))
		}
	}
	if !isVersion4 {
		return
	}

	p.mesh.Apply("adapter: {name: rabbitmq, config: {amqp_url: '" + p.amqp + "', delivery_limit_policy: false}}")
	harness.Await(t, "the listing to be refused without the key", func() bool {
		r := p.mesh.Run("dlq", "ls", "e/r")
		return strings.Contains(r.Stdout+r.Stderr, "delivery_limit_policy")
	})
	err := harness.TryPublish(t, p.client, client.Queue("e", "r"), "x")
	if protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), "delivery_limit_policy") {
		t.Errorf("got %v, want CONFLICT with the remedy", err)
	}
}
