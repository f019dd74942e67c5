//go:build integration

package rabbitmq_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// RabbitMQ refuses to declare an existing queue with another x-max-priority.
func TestDeclarations_RaisedMaxPriorityWarnsAndDelivers(t *testing.T) {
	m := startMesh(t, live.SharedRabbitMQ(t).VirtualHost(t))
	handled := make(chan string, 1)
	c := m.Connect(client.Application("shop", map[string]protocol.QueueOptions{"shop.q": {}}))
	if _, err := c.Handle(t.Context(), "shop", "f", func(_ context.Context, input []byte) ([]byte, error) {
		handled <- string(input)
		return input, nil
	}); err != nil {
		t.Fatal(err)
	}
	harness.Publish(t, c, client.Job("shop.q", "default", "f"), "1")
	harness.Receive(t, "the first job", handled)
	nc, err := mesh.Connect(t.Context(), mesh.ConnectOptions{URL: m.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	newer := clientwire.RegisterRequest{
		WorkerID: "newer", Application: &clientwire.Application{Name: "shop", Queues: map[string]protocol.QueueOptions{"shop.q": {MaxPriority: 5}}},
	}
	harness.Await(t, "the broker's warning", func() bool {
		reply, err := mesh.Request[clientwire.RegisterReply](t.Context(), nc, clientwire.SubjectRegister, newer)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(strings.Join(reply.Warnings, "\n"), "cannot change it")
	})
	harness.Publish(t, c, client.Job("shop.q", "default", "f"), "2", client.Priority(5))
	if got := harness.Receive(t, "the second job", handled); got != "2" {
		t.Errorf("got the job %s, want 2", got)
	}
}
