//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// A producer retries a publish that gets no reply, so any buffered publish that the
// router stores after it resumes can be a second copy.
func TestFrozenRouter_TakesNoPublishesAndStoresNoCopies(t *testing.T) {
	t.Parallel()
	const perShard, plain = 10, 64
	m := harness.StartSeparate(t, map[string]int{"router": 2})
	c := m.Connect()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	frozen := m.Instance("router-1")
	frozen.Pause()
	defer frozen.Resume()
	resumeAt := time.Now().Add(11 * time.Second) // longer than a request timeout
	for shard := range shards {                  // waits for the failover
		publishUntilStored(t, c, client.Queue(probeIn(shard), "r"), []byte("first"))
	}
	for i := range plain { // the frozen router buffers about half of these
		if err := nc.PublishRequest(clientwire.PublishQueueSubject(probeIn(i%shards), "r"), nats.NewInbox(), []byte("plain")); err != nil {
			t.Fatal(err)
		}
	}
	if err := nc.FlushTimeout(harness.Timeout); err != nil {
		t.Fatal(err)
	}

	// Without retries, a single publish that depends on the frozen router fails the batch.
	batch := make([]client.Message, shards*perShard)
	for i := range batch {
		batch[i] = client.Message{To: client.Queue(probeIn(i%shards), "r"), Data: []byte(strconv.Itoa(i))}
	}
	if _, err := c.PublishMany(t.Context(), batch); err != nil {
		t.Errorf("publish after the failover: %v", err)
	}

	harness.Wait(t, time.Until(resumeAt))
	for shard := range shards {
		publishUntilStored(t, c, client.Queue(probeIn(shard), "r"), []byte("resume"))
	}
	frozen.Resume()
	m.AwaitReady()
	for shard := range shards {
		stored := drainProbeQueue(t, c, probeIn(shard))
		if late := stored[slices.Index(stored, "resume")+1:]; len(late) > 0 {
			t.Errorf("shard %d: got %q stored after the router resumed, want none", shard, late)
		}
	}
}

// drainProbeQueue consumes a queue up to an end marker and returns the payloads in order.
func drainProbeQueue(t *testing.T, c *client.Client, execution string) (payloads []string) {
	t.Helper()
	publishUntilStored(t, c, client.Queue(execution, "r"), []byte("end"))
	delivered := make(chan string, 1024)
	if _, err := c.Work(t.Context(), execution, "r", func(_ context.Context, d *client.Delivery) error {
		delivered <- string(d.Data)
		return nil
	}, client.FIFO()); err != nil {
		t.Fatal(err)
	}
	for data := harness.Receive(t, "a delivery", delivered); data != "end"; data = harness.Receive(t, "a delivery", delivered) {
		payloads = append(payloads, data)
	}
	return payloads
}

// NATS must disconnect a paused service instance, so that it receives no more requests. With the
// default ping settings of NATS, the disconnect would take longer than harness.Timeout.
func TestFrozenInstance_LeavesQueueGroups(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	subjects := map[string]string{
		"registry-1": wire.OpWorkers.Subject, "retry-1": wire.OpDecide.Subject,
		"dlq-1": wire.OpDLQList.Subject, "router-1": clientwire.PublishQueueSubject("e", "r"),
	}
	for name := range subjects {
		m.Instance(name).Pause()
		t.Cleanup(m.Instance(name).Resume)
	}
	for name, subject := range subjects {
		harness.Await(t, name+" receives no more requests", func() bool {
			_, err := nc.Request(subject, nil, time.Second)
			return errors.Is(err, nats.ErrNoResponders)
		})
	}
}
