package admin

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MessageReport is the form of a message's status in the HTTP API and the CLI.
type MessageReport struct {
	protocol.MessageStatus

	// ResultJSON repeats Result, without base64, if that is valid JSON.
	ResultJSON json.RawMessage `json:"result_json,omitempty"`
}

// ReportOf returns the report for s.
func ReportOf(s *protocol.MessageStatus) MessageReport {
	r := MessageReport{MessageStatus: *s}
	if json.Valid(s.Result) {
		r.ResultJSON = s.Result
	}
	return r
}
