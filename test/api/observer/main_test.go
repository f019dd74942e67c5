// Package observer_test tests observers (durable topic subscribers) against a running mesh:
// fan-out, retries, id ownership and queue retention.
package observer_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const topic = "orders.created"

func queueOf(id string) string { return topic + "::observer:" + id }

func settings(graceMs, retentionMs int64) config.Overrides {
	return config.Overrides{
		ObserverGraceMs: &graceMs, SubscriberRetentionMs: &retentionMs,
	}
}

// recorder records the delivery times of each payload that an observer receives.
type recorder struct {
	t *testing.T

	mu       sync.Mutex
	received map[string][]time.Time
	err      error // returned by the handler
}

func newRecorder(t *testing.T) *recorder { return &recorder{t: t, received: map[string][]time.Time{}} }

func (d *recorder) handle(_ context.Context, m *client.Delivery) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.received[string(m.Data)] = append(d.received[string(m.Data)], time.Now())
	return d.err
}

// total returns the number of deliveries.
func (d *recorder) total() (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, times := range d.received {
		n += len(times)
	}
	return n
}

func (d *recorder) times(payload string) []time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.received[payload]
}

// await waits for n deliveries.
func (d *recorder) await(n int) {
	d.t.Helper()
	harness.Await(d.t, fmt.Sprintf("%d deliveries", n), func() bool { return d.total() >= n })
}

// wantOnce checks that exactly these payloads were delivered, each once.
func (d *recorder) wantOnce(payloads ...string) {
	d.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, payload := range payloads {
		if n := len(d.received[payload]); n != 1 {
			d.t.Errorf("%q was delivered %d times", payload, n)
		}
	}
	if len(d.received) != len(payloads) {
		d.t.Errorf("delivered: %d payloads, want %d", len(d.received), len(payloads))
	}
}

func observe(t *testing.T, c *client.Client, h client.Handler, opts ...client.WorkOption) *client.Worker {
	t.Helper()
	w, err := c.Observe(t.Context(), topic, h, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// publish publishes each payload and checks that its receipt reports the given number of subscriber
// queues.
func publish(t *testing.T, c *client.Client, listeners int, payloads ...string) {
	t.Helper()
	for _, payload := range payloads {
		receipt, err := c.Publish(t.Context(), client.Topic(topic), []byte(payload))
		if err != nil {
			t.Fatal(err)
		}
		if receipt.Listeners != listeners {
			t.Errorf("%q: got %d listeners, want %d", payload, receipt.Listeners, listeners)
		}
	}
}

func numbered(prefix string, n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprint(prefix, i)
	}
	return all
}

func dispose(t *testing.T, w *client.Worker) {
	t.Helper()
	if err := w.Dispose(t.Context()); err != nil {
		t.Error(err)
	}
}

// awaitBalanced waits until a queue has no unsettled messages and checks that its incoming and
// outgoing counters match.
func awaitBalanced(t *testing.T, m *harness.Mesh, queue string) wire.QueueInfo {
	t.Helper()
	var q wire.QueueInfo
	harness.Await(t, queue+" to be settled", func() bool {
		q = m.QueueNamed(queue)
		return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0
	})
	c := q.Counters
	in := c[wire.CountPublished] + c[wire.CountRedriven]
	out := c[wire.CountAcknowledged] + c[wire.CountDeadLettered] + c[wire.CountFiltered]
	if in != out {
		t.Errorf("%s: %d in, %d out: %v", queue, in, out, c)
	}
	return q
}

var errScripted = errors.New("scripted failure")
