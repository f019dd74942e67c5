// Package kvdoc encodes the JSON records that services store in KV buckets so that different
// versions of a service can share them. Unknown fields survive a rewrite, and each record names the
// lowest version that may rewrite it.
package kvdoc

import (
	"encoding/json"
	"maps"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Version is the current writer version. Increase it only if an older writer would corrupt the
// meaning of a newer record.
const Version = 1

// Header is embedded in every record.
type Header struct {
	// MinWriter is the lowest Version that may rewrite the record.
	MinWriter int `json:"min_writer"`
	// unknown holds the fields that the record's type does not define.
	unknown map[string]json.RawMessage
}

func (h *Header) header() *Header { return h }

// UnknownFields returns the decoded fields that the record's type does not define.
func (h *Header) UnknownFields() map[string]json.RawMessage { return h.unknown }

// SetUnknownFields sets extra fields for Marshal to write along with the record's own.
func (h *Header) SetUnknownFields(fields map[string]json.RawMessage) { h.unknown = fields }

// Record is a pointer to a struct that embeds Header.
type Record interface{ header() *Header }

// Unmarshal decodes a record. It returns UNSUPPORTED if this version may not rewrite it.
func Unmarshal(data []byte, r Record) error {
	if err := json.Unmarshal(data, r); err != nil {
		return protocol.Errorf(protocol.CodeInternal, "failed to decode stored record: %v", err)
	}
	h := r.header()
	if h.MinWriter > Version {
		return protocol.Errorf(protocol.CodeUnsupported,
			"stored record was written by a newer version of Waybill (record format %d, supported format %d); run that version", h.MinWriter, Version)
	}
	h.unknown = nil
	if err := json.Unmarshal(data, &h.unknown); err != nil {
		return err
	}
	known, err := fields(r)
	if err != nil {
		return err
	}
	maps.DeleteFunc(h.unknown, func(name string, _ json.RawMessage) bool { _, ok := known[name]; return ok })
	return nil
}

// Marshal encodes a record, including the unknown fields that it was decoded with.
func Marshal(r Record) ([]byte, error) {
	h := r.header()
	h.MinWriter = max(h.MinWriter, Version)
	if len(h.unknown) == 0 {
		return json.Marshal(r)
	}
	all, err := fields(r)
	if err != nil {
		return nil, err
	}
	for name, value := range h.unknown {
		if _, known := all[name]; !known {
			all[name] = value
		}
	}
	return json.Marshal(all)
}

func fields(r Record) (map[string]json.RawMessage, error) {
	data, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	var all map[string]json.RawMessage
	err = json.Unmarshal(data, &all)
	return all, err
}
