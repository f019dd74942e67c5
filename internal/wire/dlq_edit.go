package wire

import (
	"encoding/json"
)

// DLQEditRequest changes the payload of one dead letter. The message keeps its ID, headers, history
// and original payload. Exactly one of Payload and Patch must be set. The reply is the edited dead
// letter.
//
// The request fails with CONFLICT if IfEdits or a test operation of Patch does not hold.
type DLQEditRequest struct {
	MessageID string `json:"message_id"`
	// Queue is the full name of the dead letter's queue. It is required if the message is
	// dead-lettered in several queues.
	Queue string `json:"queue,omitempty"`
	// Payload replaces the payload, unless it is nil.
	Payload []byte `json:"payload,omitzero"`
	// Patch is a JSON Patch (RFC 6902) for the current payload.
	Patch json.RawMessage `json:"patch,omitempty"`
	// IfEdits, if not nil, is the value that DeadLetter.Edits must have before the edit.
	IfEdits *uint32 `json:"if_edits,omitempty"`
	// DryRun returns the result without storing it.
	DryRun bool `json:"dry_run,omitempty"`
	// Redrive redrives the dead letter after the edit.
	Redrive bool `json:"redrive,omitempty"`
	// Actor identifies the requester in the message's history. It is limited to 128 bytes.
	Actor string `json:"actor,omitempty"`
	// Applications narrows the selection.
	Applications Applications `json:"applications,omitempty"`
}

// DLQRetention limits the dead letters of each queue. A value of 0 means no limit.
type DLQRetention struct {
	// MaxAgeMs is how long a dead letter is kept after its last failure.
	MaxAgeMs int64 `json:"max_age_ms,omitempty"`
	// MaxBytes limits the headers and payloads of a queue's dead letters. The oldest expire first.
	MaxBytes int64 `json:"max_bytes,omitempty"`
}
