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
	// Application is set by a producer of that application. Options then become the first declaration of a named
	// queue, and the request changes no queue that already exists. A stage is refused with INVALID_ARGS.
	Application string `json:"application,omitempty"`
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
