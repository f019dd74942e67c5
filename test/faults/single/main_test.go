// Package single_test injects one fault at a time into a worker, a connection, the store or a quota,
// and checks how the mesh responds.
package single_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// publish publishes one message and returns its id.
func publish(t *testing.T, c *client.Client, execution, route string, data []byte, opts ...client.PublishOption) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	receipt, err := c.Publish(ctx, client.Queue(execution, route), data, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return receipt.MessageID
}

// work handles a route until the test ends.
func work(t *testing.T, c *client.Client, execution, route string, h client.Handler, opts ...client.WorkOption) *client.Worker {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	w, err := c.Work(ctx, execution, route, h, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// observedDelivery is a copy of a delivery with its arrival time.
type observedDelivery struct {
	client.Delivery

	at time.Time
}

// snapshot copies the fields of d that tests check.
func snapshot(d *client.Delivery) *observedDelivery {
	return &observedDelivery{
		at: time.Now(),
		ID: d.ID, Execution: d.Execution, Route: d.Route, Attempt: d.Attempt,
		MaxRetries: d.MaxRetries, Generation: d.Generation, Data: d.Data,
	}
}

// manualHandler passes each delivery to the test and returns the result that the test sends.
type manualHandler struct {
	deliveries chan *observedDelivery
	results    chan error
}

func newManualHandler() *manualHandler {
	return &manualHandler{deliveries: make(chan *observedDelivery, 1024), results: make(chan error, 1024)}
}

func (h *manualHandler) run(ctx context.Context, d *client.Delivery) error {
	h.deliveries <- snapshot(d)
	select {
	case err := <-h.results:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// next waits for the next delivery.
func (h *manualHandler) next(t *testing.T) *observedDelivery {
	t.Helper()
	return harness.Receive(t, "a delivery", h.deliveries)
}

// wantNone checks that no delivery is pending.
func (h *manualHandler) wantNone(t *testing.T) {
	t.Helper()
	select {
	case d := <-h.deliveries:
		t.Errorf("unexpected: %s attempt %d generation %d", d.ID, d.Attempt, d.Generation)
	default:
	}
}

func wantDelivery(t *testing.T, d *observedDelivery, id string, attempt, generation int) {
	t.Helper()
	if d.ID != id || d.Attempt != attempt || d.Generation != generation {
		t.Errorf("delivery %s attempt %d generation %d, want %s attempt %d generation %d", d.ID, d.Attempt, d.Generation, id, attempt, generation)
	}
}

var errOnPurpose = errors.New("on purpose")

func wantCode(t *testing.T, what string, err error, code protocol.Code) {
	t.Helper()
	if protocol.CodeOf(err) != code {
		t.Errorf("%s: %v, want %s", what, err, code)
	}
}
