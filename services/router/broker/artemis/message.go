//go:build !no_artemis

package artemis

import (
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Headers that Artemis interprets.
const (
	headerScheduled  = "AMQ_SCHEDULED_TIME" // Unix milliseconds; the only scheduling header that takes effect
	headerPriority   = "priority"
	headerPersistent = "persistent"
	headerTimestamp  = "timestamp"
	// headerDuplicateID makes the broker drop a repeated dead letter. The broker confirms the
	// repeat even if it has not enqueued the first one yet (see awaitDeadLetter). Messages sent
	// again for a retry do not use the header: the router drops their duplicates on delivery.
	headerDuplicateID = "_AMQ_DUPL_ID"
)

// frameHeaders lists the headers that STOMP or the broker interprets or adds to every message. A
// publisher's header with one of these names, in any case, is stored in driverutil.HeaderEncoded.
// protocol.CheckHeaders rejects the other reserved names.
var frameHeaders = map[string]bool{
	"timestamp": true, "type": true, "correlation-id": true, "content-type": true, "host": true, "login": true, "passcode": true,
	"version": true, "accept-version": true, "heart-beat": true, "server": true, "message": true,
}

// isFrameHeader reports whether name, in any case, is in frameHeaders.
func isFrameHeader(name string) bool {
	return !strings.HasPrefix(name, "Waybill-") && frameHeaders[strings.ToLower(name)] // the prefix saves an allocation
}

// Limits on the total length of a message's headers, in characters, which the broker stores as two
// bytes each. maxLargeChars applies to bodies above largeBody.
const (
	largeBody     = 90 << 10
	maxLargeChars = 45 << 10
	maxChars      = 160 << 10
)

// encode returns the SEND frame for a message.
func encode(b *Broker, w *driver.Outgoing) (*frame.Frame, error) {
	f := frame.New(frame.SEND)
	if err := addRoutingHeaders(b, w, f); err != nil {
		return nil, err
	}
	if err := addMessageHeaders(w, f); err != nil {
		return nil, err
	}
	f.Header.Add(frame.ContentLength, strconv.Itoa(len(w.Message.Body)))
	f.Body = w.Message.Body
	return f, b.checkFrameSize(f)
}

// addRoutingHeaders sets a frame's destination, priority and delivery time.
func addRoutingHeaders(b *Broker, w *driver.Outgoing, f *frame.Frame) error {
	to, kind, err := destinationOf(b, w)
	if err != nil {
		return err
	}
	f.Header.Add(frame.Destination, to)
	f.Header.Add(destinationType, kind)
	f.Header.Add(headerPersistent, "true")
	f.Header.Add(headerPriority, strconv.Itoa(priority(w)))
	if w.Kind == driver.KindDeadLetter {
		f.Header.Add(headerDuplicateID, fmt.Sprintf("%s/%d/%d", w.Message.ID, w.Meta.Generation, w.Copy))
	}
	if w.Kind == driver.KindRetry && w.Meta.Due > meshtime.Now().UnixNano() {
		ms := (w.Meta.Due + int64(time.Millisecond) - 1) / int64(time.Millisecond)
		f.Header.Add(headerScheduled, strconv.FormatInt(ms, 10))
	}
	return nil
}

func destinationOf(b *Broker, w *driver.Outgoing) (to, kind string, err error) {
	s, _ := w.Target.(*queueHandle)
	switch {
	case s == nil:
		to, _, err = b.topicOf(w.Topic)
		return to, multicast, err
	case w.Kind == driver.KindDeadLetter:
		return s.dead, anycast, nil
	}
	return s.queue, anycast, nil
}

// priority returns a message's priority on the broker. In a queue without priorities it is
// constant, so that messages keep their order.
func priority(w *driver.Outgoing) int {
	if w.Spec.MaxPriority == 0 || w.Kind == driver.KindDeadLetter {
		return ordinaryPriority
	}
	return int(min(w.Message.Priority, w.Spec.MaxPriority, highestPriority))
}

// addMessageHeaders adds the publisher's headers and Waybill's own headers to a frame.
func addMessageHeaders(w *driver.Outgoing, f *frame.Frame) error {
	size := 0
	put := func(name, value string) {
		f.Header.Add(name, value)
		size += len(name) + len(value)
	}
	h := driverutil.StringHeaders{Put: put, IsSafe: isSafeHeader}
	for name, values := range w.Message.Headers {
		if strings.EqualFold(name, frame.ContentType) && !strings.ContainsRune(values[0], '\r') {
			f.Header.Add(frame.ContentType, strings.ToValidUTF8(values[0], "?")) // for programs that consume the queue directly
		}
		h.Add(name, values[0])
	}
	h.AddMeshHeaders(w)
	if err := h.Finish(); err != nil {
		return err
	}
	limit := maxChars
	if len(w.Message.Body) > largeBody {
		limit = maxLargeChars
	}
	if size > limit {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the headers have %d bytes, but Artemis stores only %d with a payload of %d bytes; "+
			"send fewer or shorter headers", size, limit, len(w.Message.Body))
	}
	return nil
}

// isSafeHeader reports whether the broker transmits a header unchanged. The library escapes a carriage return, which
// STOMP 1.1 does not define and which would make the broker close the connection.
func isSafeHeader(name, value string) bool {
	return !isFrameHeader(name) && utf8.ValidString(value) && strings.TrimSpace(value) == value &&
		!strings.ContainsAny(value, "\x00\r") && !strings.ContainsRune(name, '\r')
}

// decode converts a MESSAGE frame to a delivery. If a program other than Waybill wrote the message
// (an external message), its invalid headers are dropped.
//
// The delivery's tag is the subscription header, a space and the message-id header.
func decode(f *frame.Frame) driver.Delivery {
	tag := f.Header.Get(frame.Subscription) + " " + f.Header.Get(frame.MessageId)
	d := driver.Delivery{Message: &message.Message{Body: f.Body}, Tag: tag, BrokerID: brokerID(f)}
	d.Redelivered = f.Header.Get("redelivered") == "true"
	if all := headersOf(f); !driverutil.DecodeHeaders(&d, all) {
		decodeExternal(f, all, &d)
	}
	return d
}

// ackFrame returns the ACK frame for the delivery with the given tag.
func ackFrame(tag string) *frame.Frame {
	subscription, id, _ := strings.Cut(tag, " ")
	return frame.New(frame.ACK, frame.Subscription, subscription, frame.MessageId, id)
}

// brokerID returns the broker's number for a message, without the subscription prefix.
func brokerID(f *frame.Frame) string { return messageNumber(f.Header.Get(frame.MessageId)) }

// messageNumber strips the subscription prefix from a message-id or tag.
func messageNumber(id string) string {
	if _, own, found := strings.Cut(id, ","); found {
		return own
	}
	return id
}

// headersOf returns a frame's headers, excluding frameHeaders and those that the broker adds to every message. If a name
// repeats, the first value is used, because it is the broker's.
func headersOf(f *frame.Frame) map[string]string {
	all := make(map[string]string)
	for i := f.Header.Len() - 1; i >= 0; i-- {
		switch name, value := f.Header.GetAt(i); name {
		case frame.Subscription, frame.MessageId, frame.Destination, frame.ContentLength, destinationType, headerPersistent, headerPriority,
			"expires", "redelivered":
		default:
			if !isFrameHeader(name) {
				all[name] = value
			}
		}
	}
	return all
}

// javaArray matches what the broker sends instead of the value of a property that is a byte array.
var javaArray = regexp.MustCompile(`^\[B@[0-9a-f]{1,8}$`)

// decodeExternal fills in d from a message written by an external producer.
func decodeExternal(f *frame.Frame, all map[string]string, d *driver.Delivery) {
	m := d.Message
	m.ID = externalID(f)
	m.PublishedAt, d.Undated = meshtime.Now().UnixNano(), true
	if ms, err := strconv.ParseInt(f.Header.Get(headerTimestamp), 10, 64); err == nil && ms > 0 {
		m.PublishedAt, d.Undated = ms*int64(time.Millisecond), false
	}
	if n := driverutil.ParseCount(f.Header.Get(headerPriority)); n != ordinaryPriority && n <= highestPriority {
		m.Priority = uint8(n)
	}
	for _, name := range []string{"type", "version", "message", "host", "server"} { // in a MESSAGE frame, these are the producer's
		for i := f.Header.Len() - 1; i >= 0; i-- {
			if key, value := f.Header.GetAt(i); strings.EqualFold(key, name) {
				all[key] = value
			}
		}
	}
	m.Headers = driverutil.PublisherHeaders(all, false)
	for from, to := range map[string]string{frame.ContentType: "Content-Type", "correlation-id": protocol.HeaderCorrelation} {
		if value := f.Header.Get(from); value != "" && m.Headers[to] == nil && driverutil.IsValidHeader(to, value) {
			driverutil.AddHeader(m, to, value)
		}
	}
	maps.DeleteFunc(m.Headers, func(_ string, values []string) bool { return javaArray.MatchString(values[0]) })
	clientwire.SanitizeTrace(m.Headers)
}

// externalID derives an external message's ID from its broker number, which is unique within the
// queue, and its timestamp, destination and body.
func externalID(f *frame.Frame) protocol.MessageID {
	text := fmt.Appendf(nil, "%s\x00%s\x00%s\x00", brokerID(f), f.Header.Get(headerTimestamp), f.Header.Get(frame.Destination))
	return driverutil.ExternalID(append(text, f.Body...))
}
