//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// All headers and properties of a message must fit in one AMQP frame, or RabbitMQ closes the connection.
const (
	defaultFrameSize = 128 << 10
	frameReserve     = 3 << 10 // for the properties and for the headers that headerSize omits
	headerOverhead   = 6       // bytes per header in addition to its name and value
)

// maxHeaders returns the limit of headerSize. A publish leaves a quarter of the frame for retry state. The copy written for
// a retry or dead letter may use all of it, since external messages (written by a program other than Waybill) can exceed the
// limit of a publish.
func (l *layout) maxHeaders(kind driver.Kind) int {
	frame := cmp.Or(int(l.frameSize.Load()), defaultFrameSize)
	if kind == driver.KindPublish {
		return min(frame/4*3, frame-frameReserve)
	}
	return frame - frameReserve
}

// checkHeaders returns PAYLOAD_TOO_LARGE if the headers of w exceed limit.
func checkHeaders(w *driver.Outgoing, limit int) error {
	if size := headerSize(w.Message, w.Meta); size > limit {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "headers of %d bytes exceed the %d bytes that RabbitMQ's frame_max leaves for them; move data into the payload", size, limit)
	}
	return nil
}

// encodeOutgoing converts a message to its AMQP form, with the headers that depend on its destination.
func (l *layout) encodeOutgoing(w *driver.Outgoing) (amqp.Publishing, error) {
	p, err := encodeMessage(w.Message, w.Meta)
	if err := cmp.Or(err, checkHeaders(w, l.maxHeaders(driver.KindRetry))); err != nil {
		return p, err
	}
	if w.Copy > 0 {
		p.Headers[driverutil.HeaderCopy] = int64(w.Copy)
	}
	if w.Segment > 0 {
		p.Headers[driverutil.HeaderSegment] = strconv.FormatUint(w.Segment, 10)
	}
	if w.Kind == driver.KindDeadLetter {
		p.Headers[driverutil.HeaderQueue] = w.Queue
	}
	if p.Priority = brokerPriority(w); p.Priority != w.Message.Priority {
		p.Headers[protocol.HeaderPriority] = int64(w.Message.Priority)
	}
	return p, nil
}

// encodeMessage converts a message to its AMQP form.
func encodeMessage(m *message.Message, meta *message.Meta) (amqp.Publishing, error) {
	h := make(amqp.Table, len(m.Headers)+6)
	for name, values := range m.Headers {
		if len(name) > 255 {
			return amqp.Publishing{}, protocol.Errorf(protocol.CodePayloadTooLarge, "header name is %d bytes long; RabbitMQ allows at most 255", len(name))
		}
		h[name] = values[0]
	}
	h[protocol.HeaderAttempt], h[driverutil.HeaderPublished] = int64(meta.Attempt), m.PublishedAt
	h[driverutil.HeaderChecksum] = driverutil.Checksum(m.Body)
	for _, x := range [...]struct {
		name string
		n    int64
	}{
		{protocol.HeaderGeneration, int64(meta.Generation)}, {driverutil.HeaderWorkerLost, int64(meta.WorkerLost)}, {driverutil.HeaderIncomplete, int64(meta.Incomplete)},
		{driverutil.HeaderSnoozes, int64(meta.Snoozes)}, {driverutil.HeaderIncompatible, meta.IncompatibleSince},
		{driverutil.HeaderDue, meta.Due}, {driverutil.HeaderFirstFailure, meta.FirstFailure}, {driverutil.HeaderLastFailure, meta.LastFailure},
	} {
		if x.n != 0 {
			h[x.name] = x.n
		}
	}
	number, emittedBy := driverutil.ItemHeaders(m)
	for _, x := range [...]struct{ name, text string }{
		{driverutil.HeaderNumber, number}, {driverutil.HeaderEmittedBy, emittedBy},
		{driverutil.HeaderReason, string(meta.Reason)}, {driverutil.HeaderError, meta.Error}, {driverutil.HeaderSource, meta.Source}, {driverutil.HeaderSpans, meta.Spans},
		{protocol.HeaderGroup, m.Group}, {driverutil.HeaderHistory, string(message.JoinHistories(m.History, meta.History))},
	} {
		if x.text != "" {
			h[x.name] = x.text
		}
	}
	return amqp.Publishing{
		Headers: h, Body: m.Body, MessageId: m.ID.String(),
		DeliveryMode: amqp.Persistent, Timestamp: time.Unix(0, m.PublishedAt),
		ContentType: contentType(m.Headers), CorrelationId: shortString(headerString(h[protocol.HeaderCorrelation])),
	}, nil
}

// highPriority is the lowest priority at which a message overtakes others in a quorum queue of RabbitMQ 4.0 to 4.2.
const highPriority = 5

// brokerPriority returns the priority by which RabbitMQ orders w. Since RabbitMQ 4, quorum queues order by priority too, so
// only the messages of a priority queue have one. A retry must not overtake others in its holding queue, whose messages
// expire only at its head.
func brokerPriority(w *driver.Outgoing) uint8 {
	switch {
	case w.KeepOrder || w.Spec.MaxPriority == 0 || w.Kind == driver.KindDeadLetter:
		return 0
	case w.Kind == driver.KindRetry:
		return min(w.Message.Priority, highPriority-1)
	}
	return w.Message.Priority
}

// headerSize returns the size in bytes of a message's headers, including those that Waybill adds.
func headerSize(m *message.Message, meta *message.Meta) int {
	size := len(meta.Error) + len(meta.Source) + len(meta.Spans) + len(m.History) + len(meta.History) + len(m.Group)
	for name, values := range m.Headers {
		size += len(name) + len(values[0]) + headerOverhead
	}
	return size
}

// contentType returns the publisher's content type, for programs that consume the queue directly.
func contentType(headers map[string][]string) string {
	for name := range headers {
		if strings.EqualFold(name, headerContentType) {
			return shortString(headers[name][0])
		}
	}
	return ""
}

const headerContentType = "Content-Type"

// shortString returns value if it fits in an AMQP property, and "" otherwise. The header always has
// the full value.
func shortString(value string) string {
	if len(value) > 255 {
		return ""
	}
	return value
}

// decode converts an AMQP delivery from the given queue.
func decode(d *amqp.Delivery, queue string) driver.Delivery {
	m, meta, own := decodeMessage(d)
	r := driver.Delivery{Message: m, Meta: meta, Own: own, Tag: strconv.FormatUint(d.DeliveryTag, 10), Redelivered: d.Redelivered}
	if own {
		r.Segment, r.Copy = driverutil.ParseSegment(headerString(d.Headers[driverutil.HeaderSegment])), headerCount(d.Headers[driverutil.HeaderCopy])
		return r
	}
	r.Fingerprint, m.ID = m.ID, driverutil.NewID()
	if _, named := scope.NamedQueue(queue); named {
		addJobHeaders(m, d.Headers)
	}
	return r
}

// ownID returns the ID of a message written by Waybill. It returns false for a message written by
// another program.
func ownID(d *amqp.Delivery) (protocol.MessageID, bool) {
	_, published := headerInt(d.Headers[driverutil.HeaderPublished])
	id, err := uuid.Parse(d.MessageId)
	return id, published && err == nil && driverutil.ChecksumMatches(headerString(d.Headers[driverutil.HeaderChecksum]), d.Body)
}

// HeaderMessageID holds the message-id property of an external message.
const HeaderMessageID = "X-Amqp-Message-Id"

// decodeMessage converts an AMQP delivery. An external message starts at attempt 1 regardless of
// its headers, and its invalid headers are dropped.
func decodeMessage(d *amqp.Delivery) (m *message.Message, meta message.Meta, own bool) {
	m = &message.Message{Body: d.Body, Priority: d.Priority}
	meta.Attempt = 1
	if m.ID, own = ownID(d); own {
		m.PublishedAt, _ = headerInt(d.Headers[driverutil.HeaderPublished])
		addUserHeaders(m, d.Headers, true)
		m.Group, m.History = headerString(d.Headers[protocol.HeaderGroup]), []byte(headerString(d.Headers[driverutil.HeaderHistory]))
		if n := headerCount(d.Headers[protocol.HeaderPriority]); n > 0 {
			m.Priority = uint8(min(n, 255))
		}
		driverutil.ParseItemHeaders(m, headerString(d.Headers[driverutil.HeaderNumber]), headerString(d.Headers[driverutil.HeaderEmittedBy]))
		readMeta(d.Headers, &meta)
		return m, meta, true
	}
	m.ID = fingerprint(d)
	m.PublishedAt = meshtime.Now().UnixNano()
	if !d.Timestamp.IsZero() {
		m.PublishedAt = d.Timestamp.UnixNano()
	}
	addUserHeaders(m, d.Headers, false)
	for name, value := range map[string]string{headerContentType: d.ContentType, protocol.HeaderCorrelation: d.CorrelationId, HeaderMessageID: d.MessageId} {
		if _, has := m.Headers[name]; value != "" && !has && driverutil.IsValidHeader(name, value) {
			driverutil.AddHeader(m, name, value)
		}
	}
	clientwire.SanitizeTrace(m.Headers)
	return m, meta, false
}

// fingerprint identifies an external message by its content, because RabbitMQ does not number
// messages. It serves as the message's ID when browsing.
func fingerprint(d *amqp.Delivery) protocol.MessageID {
	text := fmt.Appendf(nil, "%s\x00%s\x00%s\x00", d.MessageId, d.CorrelationId, d.Timestamp)
	for _, name := range slices.Sorted(maps.Keys(d.Headers)) {
		if !strings.HasPrefix(name, "x-") { // the broker may change x- headers
			text = fmt.Appendf(text, "%s\x00%v\x00", name, d.Headers[name])
		}
	}
	return driverutil.ExternalID(append(text, d.Body...))
}

func readMeta(h amqp.Table, meta *message.Meta) {
	meta.Attempt = max(1, headerCount(h[protocol.HeaderAttempt]))
	meta.Generation = headerCount(h[protocol.HeaderGeneration])
	meta.WorkerLost, meta.Incomplete = headerCount(h[driverutil.HeaderWorkerLost]), headerCount(h[driverutil.HeaderIncomplete])
	meta.Due, _ = headerInt(h[driverutil.HeaderDue])
	meta.Snoozes = headerCount(h[driverutil.HeaderSnoozes])
	meta.IncompatibleSince, _ = headerInt(h[driverutil.HeaderIncompatible])
	meta.FirstFailure, _ = headerInt(h[driverutil.HeaderFirstFailure])
	meta.LastFailure, _ = headerInt(h[driverutil.HeaderLastFailure])
	meta.Reason = protocol.Reason(headerString(h[driverutil.HeaderReason]))
	meta.Error, meta.Source, meta.Spans = headerString(h[driverutil.HeaderError]), headerString(h[driverutil.HeaderSource]), headerString(h[driverutil.HeaderSpans])
}

// addJobHeaders copies the function and namespace of an external message to m, if they are
// valid for a job.
func addJobHeaders(m *message.Message, h amqp.Table) {
	f := clientwire.FunctionSpec{ID: headerString(h[protocol.HeaderFunction]), Namespace: cmp.Or(headerString(h[protocol.HeaderNamespace]), protocol.DefaultNamespace)}
	if scope.CheckFunction(f.ID) != nil || scope.CheckNamespace(f.Namespace) != nil || f.IsReserved() {
		return
	}
	driverutil.AddHeader(m, protocol.HeaderFunction, f.ID)
	driverutil.AddHeader(m, protocol.HeaderNamespace, f.Namespace)
}

// addUserHeaders copies the headers that belong to the publisher to m. own reports whether Waybill wrote the message.
func addUserHeaders(m *message.Message, h amqp.Table, own bool) {
	for name, value := range h {
		if driverutil.IsMeshHeader(name) {
			continue
		}
		if v := headerString(value); driverutil.IsPublisherHeader(name, v, own) {
			driverutil.AddHeader(m, name, v)
		}
	}
}

// headerString formats a header value as a string.
func headerString(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case string:
		return v
	case []byte:
		return string(v)
	case bool:
		return strconv.FormatBool(v)
	case time.Time:
		return v.UTC().Format(time.RFC3339)
	case amqp.Table, []any:
		if b, err := json.Marshal(v); err == nil {
			return string(b)
		}
	}
	return fmt.Sprint(v)
}

// headerInt returns a header value as an integer, whatever its encoding.
func headerInt(v any) (int64, bool) {
	switch v := v.(type) {
	case int64:
		return v, true
	case int32:
		return int64(v), true
	case int16:
		return int64(v), true
	case int8:
		return int64(v), true
	case uint8:
		return int64(v), true
	case uint16:
		return int64(v), true
	case uint32:
		return int64(v), true
	case string:
		n, err := strconv.ParseInt(v, 10, 64)
		return n, err == nil
	}
	return 0, false
}

// headerCount returns a header value as a counter, or 0 if it is invalid.
func headerCount(v any) uint32 {
	n, ok := headerInt(v)
	if !ok || n < 0 || n > 1<<31 {
		return 0
	}
	return uint32(n)
}
