//go:build integration

package pulsar_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRedriveTask_SurvivesDLQKills(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	harness.CheckRemoteRedrive(t, brokerConfig(server.URL(), server, server.Namespace(t), loadDelayMs, "native"))
}

// A FIFO subscriber's redriven message waits for its turn in the ledger, which has a lower size limit than Pulsar.
func TestRedrive_StopsAtMessageThatWouldOvertakeItsGroup(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	config := "max_payload: 3145728\nadapter: " + brokerConfig(server.URL(), server, server.Namespace(t), delayMs, "native") + "\n"
	m := harness.Start(t, "--config", harness.WriteConfig(t, config))
	c := m.Connect()
	redriven := make(chan string, 3)
	if _, err := c.Observe(t.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
		if d.Generation == 0 {
			return client.Reject(errFails)
		}
		redriven <- d.ID
		return nil
	}, client.ObserverID("audit"), client.FIFO()); err != nil {
		t.Fatal(err)
	}
	const queue = "orders::observer:audit"
	publish := func(size int) string {
		return harness.Publish(t, c, client.Topic("orders"), strings.Repeat("x", size)).MessageID
	}
	first, large, last := publish(1), publish(2<<20), publish(1)
	harness.Await(t, "three dead letters", func() bool { return strings.Contains(m.Run("dlq", "ls", queue, "--json").Stdout, last) })

	got := m.Run("dlq", "redrive", queue)
	if output := got.Stdout + got.Stderr; got.Code == 0 || !strings.Contains(output, string(protocol.CodePayloadTooLarge)) || !strings.Contains(output, large) {
		t.Fatalf("got %+v, want %s for %s", got, protocol.CodePayloadTooLarge, large)
	}
	for _, args := range [][]string{{"dlq", "discard", large}, {"dlq", "redrive", queue}} {
		if got := m.Run(args...); got.Code != 0 {
			t.Fatalf("%v: got %+v, want success", args, got)
		}
	}
	for _, want := range []string{first, last} {
		if got := harness.Receive(t, "a redriven message", redriven); got != want {
			t.Errorf("got message %s, want %s", got, want)
		}
	}
}
