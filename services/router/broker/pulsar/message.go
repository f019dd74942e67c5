//go:build !no_pulsar

package pulsar

import (
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// HeaderKey is the header that holds a message's Pulsar key when the key differs from the message's
// FIFO group. The group is then sent as Pulsar's ordering key.
const HeaderKey = "X-Pulsar-Key"

// encode converts a message to its Pulsar form.
func encode(w *driver.Outgoing) (*pulsar.ProducerMessage, error) {
	properties := make(map[string]string, len(w.Message.Headers)+8)
	p := driverutil.StringHeaders{Put: func(name, value string) { properties[name] = value }, IsSafe: isSafeHeader}
	for name, values := range w.Message.Headers {
		p.Add(name, values[0])
	}
	p.AddMeshHeaders(w)
	if err := p.Finish(); err != nil {
		return nil, err
	}
	m := &pulsar.ProducerMessage{Payload: w.Message.Body, Properties: properties}
	setKeys(m, w.Message)
	if w.Kind == driver.KindRetry && w.Meta.Due > meshtime.Now().UnixNano() {
		m.DeliverAt = time.Unix(0, w.Meta.Due).Add(time.Millisecond - 1)
	}
	return m, nil
}

// Upper bounds for the protocol overhead per message and per property, in bytes.
const (
	envelopeBytes = 256
	propertyBytes = 12
)

// sizeOf estimates the size that the broker compares with its message size limit.
func sizeOf(m *pulsar.ProducerMessage) int {
	n := envelopeBytes + len(m.Payload) + len(m.Key) + len(m.OrderingKey)
	for name, value := range m.Properties {
		n += propertyBytes + len(name) + len(value)
	}
	return n
}

// setKeys sets a message's key and ordering key, so that Key_Shared routes by group.
func setKeys(m *pulsar.ProducerMessage, msg *message.Message) {
	key, hasKey := msg.Headers[HeaderKey]
	switch {
	case hasKey:
		m.Key, m.OrderingKey = key[0], msg.Group
	case utf8.ValidString(msg.Group):
		m.Key = msg.Group
	default:
		m.OrderingKey = msg.Group
	}
}

// isSafeHeader reports whether the broker transmits a header unchanged.
func isSafeHeader(name, value string) bool { return utf8.ValidString(name) && utf8.ValidString(value) }

// decode converts a Pulsar message to a delivery. If a program other than Waybill wrote the message
// (an external message), its invalid headers are dropped. The error is that of checkReadable.
func decode(from pulsar.Message) (driver.Delivery, error) {
	place := brokerID(from.ID())
	d := driver.Delivery{Message: &message.Message{Body: from.Payload()}, Tag: place, BrokerID: place}
	all := from.Properties()
	if driverutil.DecodeHeaders(&d, all) { // its checksum proves that the payload is complete
		return d, nil
	}
	decodeExternal(from, all, d.Message)
	d.Batched = from.ID().BatchIdx() < from.ID().BatchSize()-1
	return d, checkReadable(from)
}

// brokerID formats a Pulsar message ID, which is unique on the broker.
func brokerID(id pulsar.MessageID) string {
	text := strconv.AppendInt(nil, id.LedgerID(), 10)
	text = strconv.AppendInt(append(text, ':'), id.EntryID(), 10)
	if id.BatchSize() > 1 {
		text = strconv.AppendInt(append(text, ':'), int64(id.BatchIdx()), 10)
	}
	return string(text)
}

// decodeExternal fills in m from a message written by an external producer.
func decodeExternal(from pulsar.Message, all map[string]string, m *message.Message) {
	m.PublishedAt = from.PublishTime().UnixNano()
	m.ID = externalID(from)
	m.Headers = driverutil.PublisherHeaders(all, false)
	key, order := from.Key(), from.OrderingKey()
	switch {
	case order == "" && driverutil.IsValidHeader(protocol.HeaderGroup, key):
		m.Group = key
	case order != "" && driverutil.IsValidHeader(protocol.HeaderGroup, order) && driverutil.IsValidHeader(HeaderKey, key):
		m.Group = order
		driverutil.AddHeader(m, HeaderKey, key)
	}
	clientwire.SanitizeTrace(m.Headers)
}

// externalID derives an external message's ID from its Pulsar message ID, publish time, producer
// and payload.
func externalID(from pulsar.Message) protocol.MessageID {
	text := fmt.Appendf(nil, "%s\x00%d\x00%s\x00", brokerID(from.ID()), from.PublishTime().UnixNano(), from.ProducerName())
	return driverutil.ExternalID(append(text, from.Payload()...))
}
