//go:build !no_pulsar

package pulsar

import (
	"testing"
	"time"
	"unicode/utf8"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
)

// received is a message as the client library delivers it.
type received struct {
	pulsar.Message

	sent  *pulsar.ProducerMessage
	entry int64
}

func (m received) ID() pulsar.MessageID          { return pulsar.NewMessageID(3, m.entry, -1, 0) }
func (m received) Payload() []byte               { return m.sent.Payload }
func (m received) Properties() map[string]string { return m.sent.Properties }
func (m received) Key() string                   { return m.sent.Key }
func (m received) OrderingKey() string           { return m.sent.OrderingKey }
func (received) PublishTime() time.Time          { return time.Unix(1, 0) }
func (received) ProducerName() string            { return "producer" }

func (received) GetEncryptionContext() *pulsar.EncryptionContext { return nil }

func mustDecode(t *testing.T, m received) driver.Delivery {
	t.Helper()
	d, err := decode(m)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func mustEncode(t *testing.T, w *driver.Outgoing) *pulsar.ProducerMessage {
	t.Helper()
	m, err := encode(w)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestCodec_RoundTripUsesValidUTF8(t *testing.T) {
	t.Parallel()
	w := drivertest.Sample()
	m := mustEncode(t, w)
	for name, value := range m.Properties {
		if !utf8.ValidString(value) {
			t.Errorf("got property %s = %q, want valid UTF-8", name, value)
		}
	}
	d := mustDecode(t, received{sent: m, entry: 4})
	if diff := drivertest.Diff(&d, w); diff != "" || d.BrokerID != "3:4" {
		t.Errorf("got broker ID %q, want 3:4\n%s", d.BrokerID, diff)
	}
}

func TestEncode_DelaysOnlyRetriesAndNeverEarly(t *testing.T) {
	t.Parallel()
	w := drivertest.Sample()
	due := time.Now().Add(time.Hour).Truncate(time.Millisecond).Add(1)
	w.Meta.Due = due.UnixNano()
	if got := mustEncode(t, w).DeliverAt.Truncate(time.Millisecond); got.Before(due) {
		t.Errorf("retry: got delivery at %v, want at least %v", got, due)
	}
	w.Kind = driver.KindDeadLetter
	if got := mustEncode(t, w).DeliverAt; !got.IsZero() {
		t.Errorf("dead letter: got delivery at %v, want no delay", got)
	}
}

func TestCodec_RetryKeepsKeysOfExternalMessage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ key, order, group string }{{"", "", ""}, {"key", "", "key"}, {"key", "order", "order"}} {
		d := mustDecode(t, received{sent: &pulsar.ProducerMessage{Key: c.key, OrderingKey: c.order}})
		m := mustEncode(t, &driver.Outgoing{Kind: driver.KindRetry, Message: d.Message, Meta: &d.Meta})
		if d.Own || d.Message.Group != c.group || m.Key != c.key || m.OrderingKey != c.order {
			t.Errorf("%+v: got Own = %v, group %q, key %q and ordering key %q", c, d.Own, d.Message.Group, m.Key, m.OrderingKey)
		}
	}
}

func TestDecode_ExternalIDDependsOnPosition(t *testing.T) {
	t.Parallel()
	idAt := func(entry int64) protocol.MessageID {
		return mustDecode(t, received{sent: &pulsar.ProducerMessage{Payload: []byte("same")}, entry: entry}).Message.ID
	}
	if first, again, other := idAt(1), idAt(1), idAt(2); again != first || other == first {
		t.Errorf("got ID %s on redelivery and %s for another message, want only the first to be %s", again, other, first)
	}
}
