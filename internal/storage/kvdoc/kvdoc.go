// Package kvdoc encodes the JSON records that services store in KV buckets so that different
// versions of a service can share them. Unknown top-level fields survive a rewrite, but unknown fields
// of nested objects do not. Each record names the format level that a build needs to use it.
package kvdoc

import (
	"encoding/json"
	"maps"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Header is embedded in every record.
type Header struct {
	// MinWriter is the format level that a build must support to read or rewrite the record.
	MinWriter format.Level `json:"min_writer"`
	// unknown holds the fields that the record's type does not define.
	unknown map[string]json.RawMessage
}

func (h *Header) header() *Header { return h }

// Require is like g.Require for a feature that stores something in this record. If the feature is
// enabled, it also raises MinWriter, so that an older build refuses the record instead of ignoring or
// dropping the feature's fields.
func (h *Header) Require(g *format.Gate, f format.Feature) error {
	if err := g.Require(f); err != nil {
		return err
	}
	h.MinWriter = max(h.MinWriter, g.Level())
	return nil
}

// UnknownFields returns the decoded fields that the record's type does not define.
func (h *Header) UnknownFields() map[string]json.RawMessage { return h.unknown }

// SetUnknownFields sets extra fields for Marshal to write along with the record's own.
func (h *Header) SetUnknownFields(fields map[string]json.RawMessage) { h.unknown = fields }

// Record is a pointer to a struct that embeds Header.
type Record interface{ header() *Header }

// Unmarshal decodes a record. It returns UNSUPPORTED if this version may not rewrite it.
func Unmarshal(data []byte, r Record) error {
	err := json.Unmarshal(data, r)
	h := r.header()
	if h.MinWriter > format.Newest { // takes precedence, because a field of a newer record may have another type
		return format.Current().Check("a stored record", h.MinWriter)
	}
	if err != nil {
		return protocol.Errorf(protocol.CodeInternal, "failed to decode stored record: %v", err)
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
	h.MinWriter = max(h.MinWriter, format.First)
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
