// Package blobref recognizes the payloads that an application SDK has replaced with a reference to its blob store.
// The mesh and its tools have no access to that store.
package blobref

import (
	"bytes"
	"encoding/json"
	"errors"
)

// ErrUnreadable is the reason for which a command or webhook hands back a reference, which it would mistake for the value.
var ErrUnreadable = errors.New("the payload is in a blob store, which commands and webhooks cannot read: use an application's worker, or send a smaller value")

// Reference identifies a value in a blob store.
type Reference struct {
	SHA256 string `json:"sha256"` // hexadecimal; also the name of the object
	Size   int64  `json:"size"`   // bytes
}

// Parse returns the reference that a worker would follow instead of reading payload, and reports whether there is one.
func Parse(payload []byte) (Reference, bool) {
	if !bytes.HasPrefix(payload, []byte(`{"$waybill_blob":`)) {
		return Reference{}, false
	}
	return Find(payload)
}

// Find is like Parse, but also accepts a payload that was reformatted, whose reference a worker would not recognize.
func Find(payload []byte) (Reference, bool) {
	var fields struct {
		Blob Reference `json:"$waybill_blob"` // the name must not collide with an argument
	}
	err := json.Unmarshal(payload, &fields)
	return fields.Blob, err == nil && fields.Blob.SHA256 != ""
}
