package harness

import (
	"context"
	"crypto/rand"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Publish publishes a message or fails the test.
func Publish(t testing.TB, c *client.Client, to client.Destination, data string, opts ...client.PublishOption) *client.Receipt {
	t.Helper()
	r, err := c.Publish(t.Context(), to, []byte(data), opts...)
	if err != nil {
		t.Fatalf("publishing: %v", err)
	}
	return r
}

// Work subscribes a handler to a route or fails the test.
func Work(t testing.TB, c *client.Client, execution, route string, h client.Handler, opts ...client.WorkOption) *client.Worker {
	t.Helper()
	w, err := c.Work(t.Context(), execution, route, h, opts...)
	if err != nil {
		t.Fatalf("working: %v", err)
	}
	return w
}

// ManualDelivery is a delivery that the test completes. Its handler returns the error sent to End.
type ManualDelivery struct {
	*client.Delivery
	End chan<- error
}

// WorkManually subscribes to a route and passes each delivery to the test to complete.
func WorkManually(t testing.TB, c *client.Client, execution, route string, opts ...client.WorkOption) (<-chan ManualDelivery, *client.Worker) {
	t.Helper()
	all := make(chan ManualDelivery, 100)
	w := Work(t, c, execution, route, func(ctx context.Context, d *client.Delivery) error {
		end := make(chan error, 1)
		all <- ManualDelivery{d, end}
		select {
		case err := <-end:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}, opts...)
	return all, w
}

// CheckRoundTrip publishes a message to a route and verifies that the given broker stores it and
// that it is delivered.
func (m *Mesh) CheckRoundTrip(execution, route, broker string) {
	m.t.Helper()
	c := m.Connect()
	taken, _ := WorkManually(m.t, c, execution, route)
	if r := Publish(m.t, c, client.Queue(execution, route), "x"); r.Broker != broker {
		m.t.Errorf("published to broker %s, want %s", r.Broker, broker)
	}
	Receive(m.t, "the published message", taken).End <- nil
	m.AwaitDead(execution, route, 0)
}

// TryPublish publishes a message and returns the error, or nil if it was stored. It retries
// TIMEOUT, which a slow broker can cause, until the result is known.
func TryPublish(t testing.TB, c *client.Client, to client.Destination, data string) (err error) {
	t.Helper()
	once := client.DedupID(rand.Text())
	Await(t, "a publish to be stored or refused", func() bool {
		_, err = c.Publish(t.Context(), to, []byte(data), once)
		return protocol.CodeOf(err) != protocol.CodeTimeout
	})
	return err
}
