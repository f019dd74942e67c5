//go:build integration

package rabbitmq_test

import (
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The first publish declares the queue without a single active consumer. The test's own consumer stands
// for the router's previous one on a hung node.
func TestFIFO_WaitsForStaleConsumer(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	bodies := []string{"1", "2"}
	for _, body := range bodies {
		p.publish("e", "r", body, client.MessageGroup("g"))
	}
	stale := p.channel()
	if err := stale.Qos(1, 0, false); err != nil {
		t.Fatal(err)
	}
	held, err := stale.Consume("queue:e:r", "", false, false, false, false, nil)
	if err != nil {
		t.Fatal(err)
	}
	harness.Receive(t, "the first message", held)
	deliveries := p.work("e", "r", client.FIFO())
	p.mesh.Process().AwaitOutput(regexp.MustCompile("FIFO queue has another consumer"))
	if err := stale.Close(); err != nil {
		t.Fatal(err)
	}
	for _, want := range bodies {
		d := harness.Receive(t, "a delivery", deliveries)
		if string(d.Data) != want {
			t.Errorf("got %q, want %q", d.Data, want)
		}
		d.End <- nil
	}
}
