package wire

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// EnqueueRequest enqueues a job. Data is any JSON value and becomes the function's input.
type EnqueueRequest struct {
	Queue string `json:"queue"`
	// Namespace is the function's namespace. The default is DefaultNamespace.
	Namespace  string          `json:"namespace,omitempty"`
	FunctionID string          `json:"function_id"`
	Data       json.RawMessage `json:"data"`
	// ReceiptID is a caller-chosen job ID that the reply echoes. The default is the message ID.
	ReceiptID string `json:"messageReceiptId,omitempty"` //nolint:tagliatelle // the field name is part of the function's public contract
	// Traceparent and Baggage override the trace context in the request headers.
	Traceparent string `json:"traceparent,omitempty"`
	Baggage     string `json:"baggage,omitempty"`
}

// EnqueueReply confirms that a job is stored.
type EnqueueReply struct {
	ReceiptID string `json:"messageReceiptId"` //nolint:tagliatelle // the field name is part of the function's public contract
}

// QueueRemoveRequest removes the definition of a named queue. It fails with CONFLICT if the queue
// holds jobs, including delayed ones, unless Purge is set to discard them. Queue can also be a stage's key in
// Declarations, which removes that declaration.
type QueueRemoveRequest struct {
	Queue string `json:"queue" audit:"queue"`
	Purge bool   `json:"purge,omitempty" audit:"purge"`
}

// QueueRemoveReply is the reply to QueueRemoveRequest.
type QueueRemoveReply struct {
	Queue     string `json:"queue"`
	Removed   bool   `json:"removed" audit:"removed,always"` // false if the queue was not defined
	Discarded int64  `json:"discarded,omitempty" audit:"discarded"`
	Revision  uint64 `json:"revision,omitempty"`
}

// DefinitionsRequest lists up to Limit named queues (default 1,000) in name order, starting after
// After. Queue selects a single queue.
type DefinitionsRequest struct {
	Queue string `json:"queue,omitempty"`
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"`
	// Effective includes each queue's effective policy in the reply.
	Effective bool `json:"effective,omitempty"`
}

// DefinitionsPage is the reply to DefinitionsRequest. Revision is the configuration revision that
// was read. It differs between pages if the configuration changed in between.
type DefinitionsPage struct {
	Revision uint64         `json:"revision"`
	Queues   []DefinedQueue `json:"queues"`
	More     bool           `json:"more,omitempty"`
	// Stages holds the declarations of all stages. Only the first page of a listing without Effective has it.
	Stages Declarations `json:"stages,omitempty"`
	// Fenced accompanies Stages. It lists the keys of the fenced declarations in order.
	Fenced []string `json:"fenced,omitempty"`
}

// DefinedQueue is a named queue and its definition.
type DefinedQueue struct {
	Queue   string                `json:"queue"`
	Options protocol.QueueOptions `json:"options"`
	// Declared reports that an application has declared the queue. A job that names no namespace then gets the application's.
	Declared bool `json:"declared,omitempty"`
	// Effective is set if it was requested and a router provided it.
	Effective *EffectivePolicy `json:"effective,omitempty"`
}

// ConfigChanged is the event published after a configuration change.
type ConfigChanged struct {
	Revision uint64 `json:"revision"`
}

// ShardDefineRequest sends a named queue's new definition to the owner of its shard. The owner
// replies with ShardDefineReply after applying it.
type ShardDefineRequest struct {
	Queue string `json:"queue"`
	// Options is nil if the definition was removed. The shard then rejects new jobs for the queue
	// and, if Purge is set, discards the stored ones.
	Options *protocol.QueueOptions `json:"options,omitempty"`
	Purge   bool                   `json:"purge,omitempty"`
	// Check returns the reply without changing anything.
	Check bool `json:"check,omitempty"`
	// DefinesOrder is set if the ordering is an operator's and not an application's. It then applies to all jobs at once.
	DefinesOrder bool `json:"defines_order,omitempty"`
	// Revision orders definitions. It is 0 for a definition that is not stored.
	Revision uint64 `json:"revision,omitempty"`
}

// ShardDefineReply gives the number of the queue's jobs in the shard and the number that the
// request discarded.
type ShardDefineReply struct {
	Jobs      int64 `json:"jobs"`
	Discarded int64 `json:"discarded,omitempty"`
}

// UnservedFunction is a function that has queued jobs but no worker.
type UnservedFunction struct {
	clientwire.FunctionSpec
	Jobs int64 `json:"jobs"`
	// Lookups counts the router's searches for a worker. It searches when the first job arrives and
	// whenever a worker joins or leaves.
	Lookups int64 `json:"lookups"`
}
