//go:build !no_redis

package redis

import (
	"encoding/json"
	"errors"
	"unicode/utf8"

	client "github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// envelope is the format of a message on a channel. It is JSON so that any program can read it. The
// trace context is in Headers.
type envelope struct {
	Waybill     int                `json:"waybill"` // format version
	ID          protocol.MessageID `json:"id"`
	Topic       string             `json:"topic"`
	PublishedAt int64              `json:"published_at"` // Unix nanoseconds
	Headers     map[string]string  `json:"headers,omitempty"`
	// Data holds a UTF-8 payload and DataBase64 any other. Headers and HeadersBase64 are split the
	// same way.
	Data          string            `json:"data,omitempty"`
	DataBase64    []byte            `json:"data_base64,omitempty"`
	HeadersBase64 map[string][]byte `json:"headers_base64,omitempty"`
	Priority      uint8             `json:"priority,omitempty"`
	Group         string            `json:"group,omitempty"`
	Publisher     string            `json:"publisher,omitempty"`
	Spans         []byte            `json:"spans,omitempty"` // encoded tracing state
}

const envelopeVersion = 1

// encode returns a message's envelope as JSON.
func encode(topic string, m *message.Message, spans string) ([]byte, error) {
	e := envelope{
		Waybill: envelopeVersion, ID: m.ID, Topic: topic, PublishedAt: m.PublishedAt,
		Priority: m.Priority, Group: m.Group, Publisher: m.Publisher, Spans: []byte(spans),
	}
	if utf8.Valid(m.Body) {
		e.Data = string(m.Body)
	} else {
		e.DataBase64 = m.Body
	}
	for name, values := range m.Headers {
		e.setHeader(name, values[0])
	}
	return json.Marshal(&e)
}

func (e *envelope) setHeader(name, value string) {
	if utf8.ValidString(value) {
		if e.Headers == nil {
			e.Headers = make(map[string]string)
		}
		e.Headers[name] = value
		return
	}
	if e.HeadersBase64 == nil {
		e.HeadersBase64 = make(map[string][]byte)
	}
	e.HeadersBase64[name] = []byte(value)
}

// decode parses a message from a channel. Anything that is not a valid envelope is treated as
// published by another program, and becomes the payload in full.
func decode(payload string) driver.Delivery {
	var e envelope
	if json.Unmarshal([]byte(payload), &e) != nil || e.Waybill != envelopeVersion || e.ID == (protocol.MessageID{}) {
		return decodeExternal(payload)
	}
	m := &message.Message{ID: e.ID, PublishedAt: e.PublishedAt, Priority: e.Priority, Group: e.Group, Publisher: e.Publisher, Body: e.DataBase64}
	if m.Body == nil {
		m.Body = []byte(e.Data)
	}
	for name, value := range e.HeadersBase64 {
		driverutil.AddHeader(m, name, string(value))
	}
	for name, value := range e.Headers {
		driverutil.AddHeader(m, name, value)
	}
	if protocol.CheckHeaders(m.Headers) != nil {
		return decodeExternal(payload)
	}
	return driver.Delivery{Message: m, Meta: message.Meta{Attempt: 1, Spans: string(e.Spans)}, Own: true}
}

func decodeExternal(payload string) driver.Delivery {
	return driver.Delivery{Message: &message.Message{ID: driverutil.NewID(), PublishedAt: meshtime.Now().UnixNano(), Body: []byte(payload)}, Meta: message.Meta{Attempt: 1}}
}

// isServerError reports whether err is an error reply from Redis.
func isServerError(err error) bool {
	_, ok := errors.AsType[client.Error](err)
	return ok
}
