// Package emit defines the JSON form of a follow-up, which commands run by `waybill work --exec` and webhooks use.
// The input and the final stage of an execution have the same form in the CLI and the HTTP API.
package emit

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Message is a message for a route. At most one of Data, Text and DataBase64 may be set; without any, the payload is empty.
type Message struct {
	Route      string          `json:"route"`
	Data       json.RawMessage `json:"data,omitempty" doc:"A JSON payload. Excludes text and data_base64."`
	Text       *string         `json:"text,omitempty" doc:"A text payload."`
	DataBase64 []byte          `json:"data_base64,omitempty" doc:"A binary payload."`
	// Headers are those of a publish, including options such as Waybill-Group and Waybill-Delay-Ms.
	Headers map[string]string `json:"headers,omitempty"`
}

// Encode returns m as a message of a start request, in the trace of ctx. It returns INVALID_ARGS for several payloads.
func (m *Message) Encode(ctx context.Context) (protocol.StageMessage, error) {
	headers := WithTrace(ctx, m.Headers)
	for name, value := range headers {
		headers[name] = clientwire.CanonicalHeader(name, value)
		// The stored input of an execution, which can be used again, has keys that are already hashed.
		if strings.EqualFold(name, clientwire.HeaderOnceKey) && !strings.HasPrefix(value, "sha256:") {
			headers[name] = clientwire.OnceKey(value)
		}
	}
	data, err := m.payload()
	return protocol.StageMessage{Route: m.Route, Data: data, Headers: headers}, err
}

// WithTrace returns a copy of headers with the trace context of ctx, unless they have their own.
func WithTrace(ctx context.Context, headers map[string]string) map[string]string {
	all, trace := map[string]string{}, tracing.Headers{}
	if headers[protocol.HeaderTraceparent] == "" {
		tracing.Inject(ctx, trace)
	}
	for name, values := range trace {
		all[name] = values[0]
	}
	maps.Copy(all, headers)
	return all
}

func (m *Message) payload() ([]byte, error) {
	switch {
	case m.Text == nil && m.DataBase64 == nil:
		return m.Data, nil
	case m.Data == nil && m.Text == nil:
		return m.DataBase64, nil
	case m.Data == nil && m.DataBase64 == nil:
		return []byte(*m.Text), nil
	default:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the message for %.200q has several payloads: set only one of data, text and data_base64", m.Route)
	}
}

func (m *Message) header(wanted string) (value string, found bool) {
	for name, value := range m.Headers {
		if strings.EqualFold(name, wanted) {
			return value, true
		}
	}
	return "", false
}

// signal returns the signal for which m waits, or nil.
func (m *Message) signal() (*client.Signal, error) {
	name, waits := m.header(clientwire.HeaderSignal)
	timeout, hasTimeout := m.header(clientwire.HeaderSignalTimeout)
	mode, hasMode := m.header(clientwire.HeaderSignalMode)
	ms, err := typed.ParseMilliseconds(timeout)
	switch {
	case hasTimeout && (!waits || err != nil || ms < 1 || ms > protocol.MaxDurationMs):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be from 1 to %d (one year), and needs the header %s",
			clientwire.HeaderSignalTimeout, timeout, protocol.MaxDurationMs, clientwire.HeaderSignal)
	case hasMode && (!waits || mode != clientwire.SignalTake && mode != clientwire.SignalPeek):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be %s or %s, and needs the header %s",
			clientwire.HeaderSignalMode, mode, clientwire.SignalTake, clientwire.SignalPeek, clientwire.HeaderSignal)
	case !waits:
		return nil, nil //nolint:nilnil // the message does not wait
	default:
		names := strings.Split(name, " ")
		return new(client.Signal{Name: names[0], Timeout: time.Duration(ms) * time.Millisecond, Peek: mode == clientwire.SignalPeek}.Or(names[1:]...)), nil
	}
}

// options converts the headers. The SDK accepts those of unique and once keys only as options.
func (m *Message) options() (opts []client.PublishOption, _ error) {
	for name, value := range m.Headers {
		switch value := clientwire.CanonicalHeader(name, value); {
		case strings.EqualFold(name, protocol.HeaderUniqueKey):
			opts = append(opts, client.UniqueKey(value))
		case strings.EqualFold(name, clientwire.HeaderOnceKey):
			opts = append(opts, client.OnceKey(value))
		case strings.EqualFold(name, clientwire.HeaderAfter), strings.EqualFold(name, clientwire.HeaderJoin),
			strings.EqualFold(name, clientwire.HeaderSignal), strings.EqualFold(name, clientwire.HeaderSignalTimeout),
			strings.EqualFold(name, clientwire.HeaderSignalMode): // see Emitter
		case !strings.EqualFold(name, protocol.HeaderUniqueReplace):
			opts = append(opts, client.Header(name, value))
		case value == "true":
			opts = append(opts, client.Replace())
		case value != "false":
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be true or false", name, value)
		}
	}
	return opts, nil
}
