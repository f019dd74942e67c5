package shardhost

import (
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Verbs of the requests with which the dlq service and the routers edit, redrive and expire dead
// letters.
const (
	// VerbDLQAdmit is served by a router shard: DLQAdmitRequest → DLQAdmitReply.
	VerbDLQAdmit = "dlq-admit"
	// VerbDLQExpire is served by a router shard: DLQExpireRequest → DLQExpireReply.
	VerbDLQExpire = "dlq-expire"
)

// DLQAdmitRequest requests the limits and conflicts that apply to an edit or redrive of a queue's dead letters.
type DLQAdmitRequest struct {
	Queue string `json:"queue"`
	// Keys lists the unique keys of dead letters that are about to be redriven.
	Keys []message.UniqueKey `json:"keys,omitempty"`
	// Items lists dead letters that their execution may have skipped.
	Items []ItemRef `json:"items,omitempty"`
}

// ItemRef identifies a message of one run of an execution.
type ItemRef struct {
	ID  protocol.MessageID `json:"id"`
	Run int64              `json:"run"` // see message.Meta.SetRun
}

// DLQAdmitReply is the reply to DLQAdmitRequest.
type DLQAdmitReply struct {
	// MaxPayload is the router's payload limit in bytes.
	MaxPayload int `json:"max_payload"`
	// Skipped lists the requested items that cannot be redriven.
	Skipped []protocol.MessageID `json:"skipped,omitempty"`
	KeyStates
}

// KeyStates describes the keys of a DLQAdmitRequest.
type KeyStates struct {
	// HeldKeys lists the requested keys that a pending message holds.
	HeldKeys []message.UniqueKey `json:"held_keys,omitempty"`
	// Blockers lists the dead letters that block the FIFO groups of those messages. They can be redriven nevertheless.
	Blockers []protocol.MessageID `json:"blockers,omitempty"`
}

// DLQExpireRequest deletes the dead letters that exceed the retention limits.
type DLQExpireRequest struct {
	// Before expires the dead letters whose last failure is earlier, in Unix nanoseconds.
	Before int64 `json:"before,omitempty"`
	// MaxBytes, if not 0, expires the oldest dead letters of a queue until the others fit.
	MaxBytes int64 `json:"max_bytes,omitempty"`
}

// DLQExpireReply is the reply to DLQExpireRequest.
type DLQExpireReply struct {
	Expired map[string]int64 `json:"expired,omitempty"` // number of dead letters, by queue
	More    bool             `json:"more,omitempty"`    // the request must be repeated
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}
