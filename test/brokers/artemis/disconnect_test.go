//go:build integration

package artemis_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The broker must redeliver every message after each cut. Each is handled once (in order on FIFO queues), and none may
// reappear, even after a broker restart. With STOMP 1.2, some cuts leave a message assigned to a closed
// consumer.
func TestConnectionCut_RepeatedCutsRedeliverWithoutDuplicates(t *testing.T) {
	t.Parallel()
	const queues, messages = 24, 3
	server := live.StartArtemis(t)
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	all := make([]*cutQueue, queues)
	for n := range all {
		q := &cutQueue{T: t, name: "cut-" + strconv.Itoa(n), batchSize: messages}
		opts := []client.WorkOption{client.Concurrency(1000)} // a repeated handler would start
		if n%2 == 0 {
			q.batchSize, opts = 1, append(opts, client.FIFO())
		}
		all[n] = q
		q.deliveries, _ = p.work(q.name, "tasks", opts...)
		for m := range messages {
			p.publish(client.Queue(q.name, "tasks"), strconv.Itoa(m))
		}
	}
	for round := range harness.Rounds(t, 10, 40) {
		for _, q := range all {
			tap.awaitDeliveries(t, q.name+"/tasks", (round+1)*messages)
		}
		tap.Cut()
		tap.Restore()
	}
	for _, q := range all {
		for first := 0; first < messages; first += q.batchSize {
			for _, d := range q.receiveBatch(first) {
				d.End <- nil
			}
		}
		p.awaitSettled(q.name, "tasks", 0)
		p.awaitDrained(q.name + "/tasks")
	}
	server.Kill(t)
	server.Start(t)
	for _, q := range all {
		harness.Await(t, q.name+" to be empty", func() bool { return server.Queues(t)[q.name+"/tasks"].Messages == 0 })
	}
	for _, q := range all {
		if len(q.deliveries) > 0 {
			t.Errorf("%s redelivered handled message %s", q.name, (<-q.deliveries).Data)
		}
	}
	p.checkNoErrorFrames()
}

// After a cut, a FIFO queue waits for the messages that were in flight. It must continue if they no longer exist.
func TestConnectionCut_FIFOContinuesAfterRemovedMessage(t *testing.T) {
	t.Parallel()
	const queue = "removed/tasks"
	server := shared(t)
	link := harness.NewLink(t, server.Address())
	p := newFixture(t, server, strings.Replace(server.URL(), server.Address(), link.Address(), 1))
	deliveries, _ := p.work("removed", "tasks", client.FIFO(), client.Concurrency(2))
	p.publish(client.Queue("removed", "tasks"), "first")
	first := harness.Receive(t, "the first message", deliveries)
	link.Cut()
	harness.Await(t, "the broker to requeue the message", func() bool { return server.Queues(t)[queue].Delivering == 0 })
	server.Purge(t, queue)
	p.put(p.externalConn(), "/queue/"+queue, "second")
	link.Restore()
	first.End <- nil
	second := harness.Receive(t, "the second message", deliveries)
	if string(second.Data) != "second" {
		t.Errorf("got the message %q, want the second", second.Data)
	}
	second.End <- nil
	p.awaitDrained(queue)
}

// cutQueue is a queue that delivers batchSize messages concurrently.
type cutQueue struct {
	*testing.T
	name       string
	batchSize  int
	deliveries <-chan harness.ManualDelivery
}

// receiveBatch receives one batch of deliveries and checks that it starts at message number first.
func (q *cutQueue) receiveBatch(first int) map[string]harness.ManualDelivery {
	q.Helper()
	batch := make(map[string]harness.ManualDelivery)
	for len(batch) < q.batchSize {
		d := harness.Receive(q, fmt.Sprintf("%s to deliver %d messages starting at %d", q.name, q.batchSize, first), q.deliveries)
		batch[string(d.Data)] = d
		if d.Attempt != 1 {
			q.Errorf("%s delivered %s as attempt %d, want 1", q.name, d.Data, d.Attempt)
		}
	}
	for n := range q.batchSize {
		if _, is := batch[strconv.Itoa(first+n)]; !is {
			q.Errorf("%s delivered %v, want a batch starting at %d", q.name, batch, first)
		}
	}
	return batch
}
