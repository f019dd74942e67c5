//go:build integration

package rabbitmq_test

import (
	"sync"
	"testing"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// qosMethod starts the AMQP method basic.qos. Without a consumer, the driver sends it only when a new queue is old enough.
const qosMethod = "\x00\x00\x00\x0b\x00\x3c\x00\x0a"

// newYoungQueue returns a queue that its driver treats as new until age is called.
func newYoungQueue(t *testing.T, server *live.RabbitMQ) (q *probedQueue, age func()) {
	t.Helper()
	aged := make(chan struct{})
	age = sync.OnceFunc(func() { close(aged) })
	q = newProbedQueue(t, &fixture{T: t, server: server, amqp: server.VirtualHost(t)}, map[string]func(){qosMethod: func() { <-aged }})
	t.Cleanup(age)
	return q, age
}

// write publishes a message through the driver and returns the channel of its result.
func (q *probedQueue) write(isKept bool) <-chan error {
	q.Helper()
	return q.send(&driver.Outgoing{Message: &message.Message{ID: uuid.New()}, IsKept: isKept})
}

// send addresses w to the queue, writes it and returns the channel of its result.
func (q *probedQueue) send(w *driver.Outgoing) <-chan error {
	q.Helper()
	result := make(chan error, 1)
	w.Target, w.Queue, w.Meta, w.Done = q.handle, "/queue/e/r", &message.Meta{Attempt: 1}, func(err error) { result <- err }
	if err := q.conn.Encode(w); err != nil {
		q.Fatal(err)
	}
	q.conn.Write(w)
	return result
}

func TestNewQueue_TakesOnlyKeptMessages(t *testing.T) {
	t.Parallel()
	q, age := newYoungQueue(t, live.SharedRabbitMQ(t))
	if err := harness.Receive(t, "the result of a kept message", q.write(true)); err != nil {
		t.Fatal(err)
	}
	other := q.write(false)
	q.awaitDepth("queue:e:r", 1)
	if all := q.queues(); len(all) != 1 || len(other) > 0 {
		t.Errorf("got queues %v and %d further results, want only the main queue and none", all, len(other))
	}
	age()
	if err := harness.Receive(t, "the result of the other message", other); err != nil {
		t.Fatal(err)
	}
	if n := q.depth("queue:e:r.dlq"); n != 0 {
		t.Errorf("got the depth %d for the dead-letter queue, want an existing empty one", n)
	}
}

// The crash leaves the queue without a leader, and the next driver knows only its marker, as after a restart of the router.
func TestNewQueue_WithKeptMessageIsReplacedAfterCrash(t *testing.T) {
	t.Parallel()
	server := live.StartRabbitMQ(t)
	q, _ := newYoungQueue(t, server)
	if err := harness.Receive(t, "the result of a kept message", q.write(true)); err != nil {
		t.Fatal(err)
	}
	server.Kill(t)
	server.Start(t)
	next := newProbedQueue(t, q.fixture, nil)
	harness.Await(t, "the queue to take a kept message", func() bool {
		return next.handle.Declare(t.Context(), driver.QueueSpec{Known: true}, "") == nil && <-next.write(true) == nil
	})
}
