package protocol

import "encoding/json"

// A job is a message addressed to a function. It stays in a named queue until a worker that serves
// the function consumes it. Named queues are mesh-wide and are configured by a QueueDefinition.

// Headers that only jobs have.
const (
	// HeaderFunction is the ID of the job's function. It is accepted only in a publish to
	// SubjectPublishJob, and is included in each delivery.
	HeaderFunction = "Waybill-Function"
	// HeaderNamespace is the namespace of a delivered job's function. If it is absent, the namespace
	// is DefaultNamespace. A publish names the namespace in its subject and must not have this header.
	HeaderNamespace = "Waybill-Namespace"
	// HeaderReceipt is a caller-chosen job ID of at most MaxReceipt bytes.
	HeaderReceipt = "Waybill-Receipt"
)

// FunctionEnqueue is the function that enqueues a job: EnqueueRequest →
// EnqueueReply. The mesh serves it in DefaultNamespace.
const FunctionEnqueue = "engine::queue::enqueue"

// DefaultQueue is the name of the queue that needs no definition.
const DefaultQueue = "default"

// MaxReceipt is the maximum length of a job's receipt ID, in bytes.
const MaxReceipt = 256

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

// DefineRequest sets options of a queue, and creates it if it is a named queue. An omitted option keeps its value,
// and null resets it.
type DefineRequest struct {
	// Queue is NAME for a named queue, EXECUTION/ROUTE, */ROUTE for a route in all executions, TOPIC::observer:ID or
	// TOPIC::@GROUP.
	Queue string `json:"queue" audit:"queue"`
	// Options maps the JSON names of QueueOptions to values.
	Options map[string]json.RawMessage `json:"options,omitempty"`
	// Config can replace Options for a named queue. It has the keys of an entry of queue_configs in the configuration.
	Config json.RawMessage `json:"config,omitempty"`
}

// DefineReply confirms that a definition is stored and in effect.
type DefineReply struct {
	Queue string `json:"queue"`
	// Changed is false if the queue already had this definition.
	Changed bool `json:"changed"`
	// Revision is the configuration revision that contains the definition.
	Revision uint64 `json:"revision,omitempty" audit:"revision"`
	// Warnings describe fields that have no effect.
	Warnings []string `json:"warnings,omitempty"`
}

// QueueRemoveRequest removes the definition of a named queue. It fails with CONFLICT if the queue
// holds jobs, including delayed ones, unless Purge is set to discard them.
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
}

// DefinedQueue is a named queue and its definition.
type DefinedQueue struct {
	Queue   string       `json:"queue"`
	Options QueueOptions `json:"options"`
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
	Options *QueueOptions `json:"options,omitempty"`
	Purge   bool          `json:"purge,omitempty"`
	// Check returns the reply without changing anything.
	Check bool `json:"check,omitempty"`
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
	FunctionSpec
	Jobs int64 `json:"jobs"`
	// Lookups counts the router's searches for a worker. It searches when the first job arrives and
	// whenever a worker joins or leaves.
	Lookups int64 `json:"lookups"`
}
