package runs

import (
	"encoding/json"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ExecutionReport is the status of an execution with readable payloads.
type ExecutionReport struct {
	protocol.ExecutionStatus

	// Input and Final replace the fields of the status with the form that a Plan accepts.
	Input []emit.Message `json:"input,omitempty"`
	Final *emit.Message  `json:"final,omitempty"`
	// ResultJSON repeats Result, without base64, if that is valid JSON.
	ResultJSON json.RawMessage `json:"result_json,omitempty"`
}

// ReportOf returns the report for s. convert is Readable or Exact.
func ReportOf(s *protocol.ExecutionStatus, convert func(protocol.StageMessage) emit.Message) ExecutionReport {
	r := ExecutionReport{ExecutionStatus: *s}
	for _, m := range s.Input {
		r.Input = append(r.Input, convert(m))
	}
	if s.Final != nil {
		r.Final = new(convert(*s.Final))
	}
	if utf8.Valid(s.Result) && json.Valid(s.Result) {
		r.ResultJSON = s.Result
	}
	return r
}

// Readable returns m with its payload as JSON if possible, or else as text or base64. JSON loses its whitespace.
func Readable(m protocol.StageMessage) emit.Message {
	switch {
	case len(m.Data) == 0, !utf8.Valid(m.Data):
		return Exact(m)
	case json.Valid(m.Data):
		return emit.Message{Route: m.Route, Data: m.Data, Headers: m.Headers}
	default:
		return emit.Message{Route: m.Route, Text: new(string(m.Data)), Headers: m.Headers}
	}
}

// Exact returns m with its payload in base64.
func Exact(m protocol.StageMessage) emit.Message {
	return emit.Message{Route: m.Route, DataBase64: m.Data, Headers: m.Headers}
}
