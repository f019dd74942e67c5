// Package emit defines the JSON form of a follow-up, which commands run by `waybill work --exec` and webhooks use.
package emit

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Message is a follow-up. At most one of Data, Text and DataBase64 may be set; without any, the payload is empty.
type Message struct {
	Route      string          `json:"route"`
	Data       json.RawMessage `json:"data,omitempty"`
	Text       *string         `json:"text,omitempty"`
	DataBase64 []byte          `json:"data_base64,omitempty"`
	// Headers are those of a publish, including options such as Waybill-Group and Waybill-Delay-Ms.
	Headers map[string]string `json:"headers,omitempty"`
}

// Emit adds m to the follow-ups of d. It returns the errors of client.Delivery.Emit, and INVALID_ARGS if m is invalid.
func (m *Message) Emit(d *client.Delivery) error {
	data, err := m.payload()
	if err != nil {
		return err
	}
	opts, err := m.options()
	if err != nil {
		return err
	}
	return d.Emit(m.Route, data, opts...)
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
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the follow-up for %.200q has several payloads: set only one of data, text and data_base64", m.Route)
	}
}

// options converts the headers. The SDK accepts those of a unique key only as options.
func (m *Message) options() (opts []client.PublishOption, _ error) {
	for name, value := range m.Headers {
		switch {
		case strings.EqualFold(name, protocol.HeaderUniqueKey):
			opts = append(opts, client.UniqueKey(value))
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
