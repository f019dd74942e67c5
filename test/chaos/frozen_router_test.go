//go:build integration

package chaos_test

import (
	"context"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The messages have no deduplication id, which is equivalent to a freeze that
// outlasts the deduplication window.
func TestFrozenRouter_TakesNoPublishesAndStoresNoCopies(t *testing.T) {
	t.Parallel()
	const perShard, plain = 10, 64
	m := harness.StartSeparate(t, map[string]int{"router": 2})
	c := m.Connect()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Guard))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	frozen := m.Instance("router-1")
	frozen.Pause()
	defer frozen.Resume()
	for shard := range lanes { // waits for the failover
		publishUntilStored(t, c, client.Queue("probe", routeIn(shard)), []byte("first"))
	}

	// Without retries, a single publish that depends on the frozen router fails the batch.
	batch := make([]client.Message, lanes*perShard)
	for i := range batch {
		batch[i] = client.Message{To: client.Queue("probe", routeIn(i%lanes)), Data: []byte(strconv.Itoa(i))}
	}
	if _, err := c.PublishMany(t.Context(), batch); err != nil {
		t.Errorf("publish after the failover: %v", err)
	}

	// Plain subjects reach the frozen router until NATS disconnects it.
	for i := range plain {
		subject, data := protocol.PublishQueueSubject("probe", routeIn(i%lanes)), []byte("plain-"+strconv.Itoa(i))
		harness.Await(t, "a plain publish is stored", func() bool {
			reply, err := nc.Request(subject, data, protocol.WorkerSilence)
			return err == nil && protocol.ParseErrorBody(reply.Data) == nil
		})
	}
	frozen.Resume()
	m.AwaitReady()

	copies := drainProbeQueues(t, c)
	delete(copies, "first")
	if want := len(batch) + plain; len(copies) != want {
		t.Errorf("got %d distinct messages, want %d", len(copies), want)
	}
	for data, n := range copies {
		if n != 1 {
			t.Errorf("message %s: got %d copies, want 1", data, n)
		}
	}
}

// drainProbeQueues consumes one queue per shard up to an end marker and counts the
// deliveries of each payload.
func drainProbeQueues(t *testing.T, c *client.Client) map[string]int {
	t.Helper()
	copies := make(map[string]int)
	for shard := range lanes {
		publishUntilStored(t, c, client.Queue("probe", routeIn(shard)), []byte("end"))
		delivered := make(chan string, 1024)
		if _, err := c.Work(t.Context(), "probe", routeIn(shard), func(_ context.Context, d *client.Delivery) error {
			delivered <- string(d.Data)
			return nil
		}, client.FIFO()); err != nil {
			t.Fatal(err)
		}
		for data := harness.Receive(t, "a delivery", delivered); data != "end"; data = harness.Receive(t, "a delivery", delivered) {
			copies[data]++
		}
	}
	return copies
}
