//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// The routing changes twice while a queue has no worker. The queue must migrate to its new broker
// when a worker arrives, or immediately if its current broker is draining.
func TestMigration_FollowsRepeatedRouteChanges(t *testing.T) {
	t.Parallel()
	rabbit, artemis := kinds[1].start(t), kinds[2].start(t)
	route := func(brokers, to string) string {
		return fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n%sroutes:\n  - {pattern: /queue/led/**, broker: %s}\n", brokers, to)
	}
	both := fmt.Sprintf("  rabbit: %s\n  stomp: %s\n", rabbit, artemis)
	m := harness.Start(t, "--config", harness.WriteConfig(t, route(both, "rabbit")))
	c := m.Connect()
	at := func(queue, broker string) {
		t.Helper()
		if r := publish(t, c, client.Queue("led", queue), "x"); r.Broker != broker {
			t.Errorf("publish to %s went to %s, want %s", queue, r.Broker, broker)
		}
	}
	at("idle", "rabbit")
	at("worked", "rabbit")
	m.Apply(route(both, "stomp"))
	at("idle", "stomp")
	at("worked", "stomp")
	m.Apply(route(both, "rabbit"))
	harness.Work(t, c, "led", "worked", func(context.Context, *client.Delivery) error { return nil })
	harness.Await(t, "the queue with a worker to migrate", func() bool {
		return publish(t, c, client.Queue("led", "worked"), "x").Broker == "rabbit"
	})
	m.AwaitDead("led", "worked", 0)
	m.Apply(route(fmt.Sprintf("  rabbit: %s\n  stomp: {state: draining, %s\n", rabbit, artemis[1:]), "rabbit"))
	at("idle", "rabbit")
	harness.Work(t, c, "led", "idle", func(context.Context, *client.Delivery) error { return nil })
	m.AwaitDead("led", "idle", 0)
	harness.Await(t, "the draining broker to be empty", func() bool { return m.Run("broker", "retire", "stomp").Code == 0 })
}

// A broker that still holds a message is removed by force. The mesh's counters must still match its
// stored messages, and the message must be delivered if the broker is added again.
func TestForcedRetire_CountsMessagesAsDiscarded(t *testing.T) {
	t.Parallel()
	there := smallStorage + "adapter: {name: builtin}\nbrokers:\n  rabbit: {state: active, " + kinds[1].start(t)[1:] + "\nroutes:\n  - {pattern: /queue/left/**, broker: rabbit}\n"
	m := harness.Start(t, "--config", harness.WriteConfig(t, there))
	c := m.Connect()
	publish(t, c, client.Queue("left", "tasks"), unkept)
	m.Apply("routes: []\n")
	if out := m.Run("broker", "drain", "rabbit"); out.Code != 0 {
		t.Fatalf("draining: %+v", out)
	}
	if out := m.Run("broker", "retire", "rabbit", "--force"); out.Code != 0 {
		t.Fatalf("retiring: %+v", out)
	}
	harness.Await(t, "the message to be counted as discarded", func() bool { return m.Queue("left", "tasks").Counters[wire.CountDiscarded] == 1 })
	m.Balanced()
	m.Apply(there)
	received := make(chan string, 1)
	harness.Work(t, c, "left", "tasks", func(_ context.Context, d *client.Delivery) error {
		received <- string(d.Data)
		return nil
	})
	if data := harness.Receive(t, "the message left on the retired broker", received); data != unkept {
		t.Errorf("got %.20q, want the published payload", data)
	}
	m.Balanced()
}
