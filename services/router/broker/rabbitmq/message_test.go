//go:build !no_rabbitmq

package rabbitmq

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// deliveryOf returns w as RabbitMQ 4 delivers it.
func deliveryOf(t *testing.T, w *driver.Outgoing) *amqp.Delivery {
	t.Helper()
	var b layout
	b.isVersion4.Store(true)
	p, err := b.encodeOutgoing(w)
	if err != nil {
		t.Fatal(err)
	}
	return &amqp.Delivery{Headers: p.Headers, Body: p.Body, MessageId: p.MessageId, Priority: p.Priority, ContentType: p.ContentType, DeliveryTag: 7}
}

func TestCodec_RoundTrip(t *testing.T) {
	t.Parallel()
	w := drivertest.Sample()
	d := decode(deliveryOf(t, w), "/queue/e/r")
	if diff := drivertest.Diff(&d, w); diff != "" || d.Tag != "7" {
		t.Errorf("got tag %q, want 7\n%s", d.Tag, diff)
	}
}

func TestEncode_SendsPriorityOnlyToPriorityQueue(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind                 driver.Kind
		max                  uint8
		keepOrder            bool
		priority, wantOnAMQP uint8
	}{
		{driver.KindPublish, 10, false, 200, 200}, {driver.KindPublish, 10, true, 200, 0}, {driver.KindPublish, 10, true, 1, 0},
		{driver.KindPublish, 0, false, 200, 0}, {driver.KindPublish, 0, false, 2, 0},
		{driver.KindRetry, 10, false, 200, 4}, {driver.KindRetry, 0, false, 2, 0}, {driver.KindDeadLetter, 10, false, 2, 0},
	} {
		w := drivertest.Sample()
		w.Kind, w.Spec.MaxPriority, w.KeepOrder, w.Message.Priority = c.kind, c.max, c.keepOrder, c.priority
		d := deliveryOf(t, w)
		if decoded := decode(d, "/queue/e/r").Message.Priority; d.Priority != c.wantOnAMQP || decoded != c.priority {
			t.Errorf("%+v: got priority %d on the broker and %d after decoding", c, d.Priority, decoded)
		}
	}
}

func TestEncode_LeavesSpaceForRetryState(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind        driver.Kind
		frame, size int
		want        protocol.Code
	}{
		{driver.KindPublish, 0, 96 << 10, protocol.CodePayloadTooLarge}, {driver.KindRetry, 0, 96 << 10, ""}, {driver.KindRetry, 0, 125 << 10, protocol.CodePayloadTooLarge},
		{driver.KindPublish, 8 << 10, 4 << 10, ""}, {driver.KindPublish, 8 << 10, 8 << 10, protocol.CodePayloadTooLarge},
	} {
		conn := &shardConn{b: &Broker{layout: &layout{}}}
		conn.b.layout.frameSize.Store(int64(c.frame))
		w := drivertest.Sample()
		w.Kind, w.Message.Headers["Large"] = c.kind, []string{strings.Repeat("x", c.size)}
		if err := conn.Encode(w); protocol.CodeOf(err) != c.want {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestDecode_CopiedHeadersMakeAnExternalMessage(t *testing.T) {
	t.Parallel()
	forged := deliveryOf(t, drivertest.Sample())
	forged.Body = []byte("another body")
	first := decode(forged, "/queue/e/r")
	if first.Own || first.Meta.Attempt != 1 || first.Copy != 0 || first.Message.Headers[driverutil.HeaderError] != nil {
		t.Errorf("got %+v, want an external message at attempt 1 without the mesh's headers", first)
	}
	forged.Headers["x-delivery-count"] = int64(1)
	if again := decode(forged, "/queue/e/r"); again.Fingerprint != first.Fingerprint || again.Message.ID == first.Message.ID {
		t.Errorf("got fingerprint %s and ID %s on redelivery, want fingerprint %s and a new ID", again.Fingerprint, again.Message.ID, first.Fingerprint)
	}
}

func TestHoldingDelay_RoundsUp(t *testing.T) {
	t.Parallel()
	const ms = int64(time.Millisecond)
	for _, c := range []struct{ due, lastFailure, want int64 }{
		{0, 0, 0}, {1235 * ms, ms, 1234}, {ms + 1, ms, 1}, {1234 * ms, 0, 1300}, {99 * ms, 0, 99}, {-ms, 0, 0}, {2 * maxTTL * ms, 0, maxTTL},
	} {
		if got := holdingDelay(&message.Meta{Due: c.due, LastFailure: c.lastFailure}, time.Unix(0, 0)); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
