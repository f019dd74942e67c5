//go:build integration

package rabbitmq_test

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The starts of the AMQP methods basic.get and basic.consume for the queue of probedQueue.
const (
	getMethod     = "\x00\x3c\x00\x46\x00\x00\x09queue:e:r"
	consumeMethod = "\x00\x3c\x00\x14\x00\x00\x09queue:e:r"
)

// probedQueue is an empty queue without a single active consumer. Its driver has just connected, and therefore
// verifies a depth of zero.
type probedQueue struct {
	*fixture
	driver driver.Driver
	conn   driver.Conn
	handle driver.Queue
}

// newProbedQueue returns a queue whose driver calls a hook before it sends that hook's method.
func newProbedQueue(t *testing.T, p *fixture, hooks map[string]func()) *probedQueue {
	t.Helper()
	at, err := url.Parse(p.amqp)
	if err != nil {
		t.Fatal(err)
	}
	at.Host = harness.NewTap(t, at.Host, func() func(harness.Direction, []byte) {
		return func(_ harness.Direction, data []byte) {
			for method, hook := range hooks {
				if bytes.Contains(data, []byte(method)) {
					hook()
				}
			}
		}
	}).Address()
	q := &probedQueue{fixture: p, driver: openDriver(t, at.String())}
	q.conn = q.driver.Connect(t.Context())
	if q.handle, err = q.conn.Queue("/queue/e/r"); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the declaration", func() bool { return q.handle.Declare(t.Context(), driver.QueueSpec{Known: true}, "") == nil })
	return q
}

func openDriver(t *testing.T, amqpURL string) driver.Driver {
	t.Helper()
	d, err := rabbitmq.New(driver.Config{ID: rabbitmq.Name, Options: fmt.Appendf(nil, `{"amqp_url":%q,"prefix":"iii"}`, amqpURL)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close(context.WithoutCancel(t.Context())) })
	if err := d.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	return d
}

// queryUntil queries the depth of the queue at least once, and until done returns true.
func (q *probedQueue) queryUntil(what string, done func() bool) {
	q.Helper()
	harness.Await(q, what, func() bool {
		_, err := q.driver.Depth(q.Context(), "/queue/e/r", nil)
		return err == nil && done()
	})
}

// The messages arrive after the driver has read a depth of zero. A consumer may have requeued some of them.
func TestDepth_ProbeKeepsOrder(t *testing.T) {
	t.Parallel()
	for _, requeued := range []int{0, 2, 4} {
		t.Run(fmt.Sprintf("%d requeued", requeued), func(t *testing.T) {
			t.Parallel()
			probeKeepsOrder(t, 4, requeued)
		})
	}
}

func probeKeepsOrder(t *testing.T, count, requeued int) {
	t.Helper()
	p := &fixture{T: t, amqp: live.SharedRabbitMQ(t).VirtualHost(t)}
	ch := p.channel()
	if err := ch.Confirm(false); err != nil {
		t.Fatal(err)
	}
	var hasPublished atomic.Bool
	q := newProbedQueue(t, p, map[string]func(){getMethod: sync.OnceFunc(func() {
		for i := range count {
			confirm, err := ch.PublishWithDeferredConfirm("", "queue:e:r", true, false, amqp.Publishing{Body: []byte(strconv.Itoa(i))})
			if err != nil || !confirm.Wait() {
				t.Errorf("message %d was not confirmed: %v", i, err)
			}
		}
		consumer := p.channel()
		for range requeued {
			if _, ok, err := consumer.Get("queue:e:r", false); !ok {
				t.Errorf("got no message to requeue: %v", err)
			}
		}
		consumer.Close()
		p.awaitDepth("queue:e:r", count)
		hasPublished.Store(true)
	})})
	q.queryUntil("a probe", hasPublished.Load)
	p.awaitDepth("queue:e:r", count)
	for i := range count {
		if d, _, err := ch.Get("queue:e:r", true); err != nil || string(d.Body) != strconv.Itoa(i) {
			t.Errorf("got message %q and %v, want message %d", d.Body, err, i)
		}
	}
}

type idleSink struct{}

func (idleSink) Arrived(driver.Session, []driver.Delivery) {}
func (idleSink) Lost(driver.Session)                       {}

// The consumer would receive the successors of the message that a probe has taken.
func TestDepth_DoesNotProbeQueueOfFIFOConsumer(t *testing.T) {
	t.Parallel()
	var probes atomic.Int64
	starting, accept := make(chan struct{}, 1), make(chan struct{})
	q := newProbedQueue(t, &fixture{T: t, amqp: live.SharedRabbitMQ(t).VirtualHost(t)}, map[string]func(){
		getMethod: func() { probes.Add(1) },
		consumeMethod: sync.OnceFunc(func() {
			starting <- struct{}{}
			select {
			case <-accept:
			case <-t.Context().Done():
			}
		}),
	})
	q.queryUntil("a probe of the idle queue", func() bool { return probes.Swap(0) > 0 })
	q.conn.Consume(t.Context(), q.handle, idleSink{}).SetPrefetch(1, driver.QueueSpec{Known: true}, driver.QueueSpec{FIFO: true})
	harness.Receive(t, "the consumer to start", starting)
	if depth, err := q.driver.Depth(t.Context(), "/queue/e/r", nil); err == nil {
		t.Errorf("got the depth %+v before the queue has shown that it has a leader, want an error", depth)
	}
	close(accept)
	q.queryUntil("the depth", func() bool { return true })
	if n := probes.Load(); n != 0 {
		t.Errorf("got %d probes, want none", n)
	}
}
