package driverutil

import (
	"encoding/json"
	"strconv"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// HeaderEncoded holds the headers that a broker with string-only headers would alter, as a JSON
// object with base64 values.
const HeaderEncoded = "Waybill-Headers"

// TimeLayout is ISO 8601 with a zone offset.
const TimeLayout = "2006-01-02T15:04:05.000000000-07:00"

// StringHeaders builds the headers of a message for a broker that supports only string values.
type StringHeaders struct {
	// Put adds a header to the message.
	Put func(name, value string)
	// IsSafe reports whether the broker transmits the header unchanged.
	IsSafe func(name, value string) bool

	encoded map[string][]byte
}

// Add adds a header under its own name if it is safe, and to HeaderEncoded otherwise.
func (t *StringHeaders) Add(name, value string) {
	if t.IsSafe(name, value) {
		t.Put(name, value)
		return
	}
	if t.encoded == nil {
		t.encoded = make(map[string][]byte)
	}
	t.encoded[name] = []byte(value)
}

// AddMeshHeaders adds the headers that hold the message's identity and delivery state.
func (t *StringHeaders) AddMeshHeaders(w *driver.Outgoing) {
	m, meta := w.Message, w.Meta
	t.Put(protocol.HeaderMessageID, m.ID.String())
	t.Put(HeaderChecksum, Checksum(m.Body))
	t.Put(protocol.HeaderAttempt, strconv.FormatUint(uint64(meta.Attempt), 10))
	for _, n := range []struct {
		name  string
		value uint32
	}{
		{protocol.HeaderGeneration, meta.Generation}, {HeaderWorkerLost, meta.WorkerLost}, {HeaderIncomplete, meta.Incomplete},
		{HeaderSnoozes, meta.Snoozes}, {HeaderCopy, w.Copy}, {protocol.HeaderPriority, uint32(m.Priority)},
	} {
		if n.value != 0 {
			t.Put(n.name, strconv.FormatUint(uint64(n.value), 10))
		}
	}
	for _, x := range []struct {
		name string
		at   int64
	}{
		{HeaderPublished, m.PublishedAt}, {HeaderDue, meta.Due}, {HeaderFirstFailure, meta.FirstFailure}, {HeaderLastFailure, meta.LastFailure},
		{HeaderIncompatible, meta.IncompatibleSince},
	} {
		if x.at != 0 {
			t.Put(x.name, time.Unix(0, x.at).UTC().Format(TimeLayout))
		}
	}
	if w.Segment != 0 {
		t.Put(HeaderSegment, strconv.FormatUint(w.Segment, 10))
	}
	number, emittedBy := ItemHeaders(m)
	queue := ""
	if w.Kind == driver.KindDeadLetter {
		queue = w.Queue
	}
	for _, x := range []struct{ name, value string }{
		{HeaderReason, string(meta.Reason)}, {HeaderError, meta.Error}, {HeaderSource, meta.Source}, {HeaderSpans, meta.Spans},
		{protocol.HeaderGroup, m.Group}, {HeaderHistory, string(message.JoinHistories(m.History, meta.History))}, {HeaderQueue, queue},
		{HeaderNumber, number}, {HeaderEmittedBy, emittedBy},
	} {
		if x.value != "" {
			t.Add(x.name, x.value)
		}
	}
}

// Finish writes HeaderEncoded if any header needed it.
func (t *StringHeaders) Finish() error {
	if t.encoded == nil {
		return nil
	}
	text, err := json.Marshal(t.encoded)
	t.Put(HeaderEncoded, string(text))
	return err
}

// DecodeHeaders fills in d from the headers of a message written by Waybill. For an external
// message (written by another program) it sets the attempt to 1, ignores the headers and returns
// false.
func DecodeHeaders(d *driver.Delivery, all map[string]string) bool {
	m, meta := d.Message, &d.Meta
	meta.Attempt = 1
	id, err := uuid.Parse(all[protocol.HeaderMessageID])
	published := ParseTime(all[HeaderPublished])
	if d.Own = err == nil && published != 0 && ChecksumMatches(all[HeaderChecksum], m.Body); !d.Own {
		return false
	}
	mergeEncodedHeaders(all)
	m.ID, m.PublishedAt = id, published
	m.Group, m.History = all[protocol.HeaderGroup], []byte(all[HeaderHistory])
	m.Priority = uint8(min(ParseCount(all[protocol.HeaderPriority]), 255))
	m.Headers = PublisherHeaders(all, true)
	ParseItemHeaders(m, all[HeaderNumber], all[HeaderEmittedBy])
	d.Copy, d.Segment = ParseCount(all[HeaderCopy]), ParseSegment(all[HeaderSegment])
	meta.Attempt = max(1, ParseCount(all[protocol.HeaderAttempt]))
	meta.Generation = ParseCount(all[protocol.HeaderGeneration])
	meta.WorkerLost, meta.Incomplete, meta.Snoozes = ParseCount(all[HeaderWorkerLost]), ParseCount(all[HeaderIncomplete]), ParseCount(all[HeaderSnoozes])
	meta.Due, meta.FirstFailure, meta.LastFailure = ParseTime(all[HeaderDue]), ParseTime(all[HeaderFirstFailure]), ParseTime(all[HeaderLastFailure])
	meta.IncompatibleSince = ParseTime(all[HeaderIncompatible])
	meta.Reason = protocol.Reason(all[HeaderReason])
	meta.Error, meta.Source, meta.Spans = all[HeaderError], all[HeaderSource], all[HeaderSpans]
	return true
}

// mergeEncodedHeaders adds the contents of HeaderEncoded to all.
func mergeEncodedHeaders(all map[string]string) {
	text := all[HeaderEncoded]
	if text == "" {
		return
	}
	var encoded map[string][]byte
	if json.Unmarshal([]byte(text), &encoded) != nil {
		return
	}
	for name, value := range encoded {
		all[name] = string(value)
	}
}

// PublisherHeaders returns the headers that belong to the publisher. own reports whether Waybill
// wrote the message.
func PublisherHeaders(all map[string]string, own bool) map[string][]string {
	var headers map[string][]string
	for name, value := range all {
		if !IsPublisherHeader(name, value, own) {
			continue
		}
		if headers == nil {
			headers = make(map[string][]string)
		}
		headers[name] = []string{value}
	}
	return headers
}

// AddHeader sets a header, allocating the message's header map if necessary.
func AddHeader(m *message.Message, name, value string) {
	if m.Headers == nil {
		m.Headers = make(map[string][]string)
	}
	m.Headers[name] = []string{value}
}
