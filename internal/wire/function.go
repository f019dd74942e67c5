package wire

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Topics on which the registry publishes feed events.
const (
	TopicFunctionsChanged = "waybill-functions-changed"
	TopicWorkersChanged   = "waybill-workers-changed"
)

// Names under which the mesh appears in the result of FunctionWorkersList. MeshWorker serves
// ProjectFunctions, and ProviderWorker serves ProviderFunctions.
const (
	MeshWorker     = "queue"
	ProviderWorker = "queue-engine"
)

// TargetRequest selects a queue or topic. Queue and Topic are synonyms, and exactly one must be
// set.
//
// A bare name selects both the named (job) queue and the subscribers of the topic with that name.
// /jobs/NAME and /topic/NAME select only one of the two. A subscriber's queue name or
// /queue/EXECUTION/ROUTE selects that queue.
type TargetRequest struct {
	Queue string `json:"queue,omitempty" audit:"queue"`
	Topic string `json:"topic,omitempty" audit:"topic"`
}

// Target returns the selected name. It returns INVALID_ARGS unless exactly one of Queue and Topic
// is set.
func (r *TargetRequest) Target() (string, error) {
	if (r.Queue == "") == (r.Topic == "") {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "got queue %.64q and topic %.64q: they are synonyms, set exactly one of them", r.Queue, r.Topic)
	}
	return r.Queue + r.Topic, nil
}

// DataRequest publishes data, any JSON value, to a topic.
type DataRequest struct {
	TargetRequest
	Data json.RawMessage `json:"data,omitempty"`
}

// RedriveReply gives the number of redriven dead letters. Queue is the requested target.
type RedriveReply struct {
	Queue    string `json:"queue"`
	Redriven int64  `json:"redriven" audit:"count,always"`
}

// MessageRequest selects one dead letter of a queue or topic.
type MessageRequest struct {
	TargetRequest
	MessageID string `json:"message_id"`
}

// MessageReply is the reply to MessageRequest. Redriven is the number of dead letters that were
// redriven or discarded, and is 0 for an unknown ID.
type MessageReply struct {
	Queue     string `json:"queue"`
	MessageID string `json:"message_id"`
	Redriven  int64  `json:"redriven" audit:"count,always"`
}

// TopicSummary describes a named queue or a topic that has subscribers.
type TopicSummary struct {
	Name       string `json:"name"`
	BrokerType string `json:"broker_type"`
	// Subscribers is the number of queues subscribed to the topic plus the number of workers that
	// consume the named queue.
	Subscribers int `json:"subscriber_count"`
}

// TopicStats holds the counts for a topic or queue. All counts are 0 if it does not exist.
type TopicStats struct {
	Depth     int64 `json:"depth"` // stored messages, excluding dead letters
	Consumers int   `json:"consumer_count"`
	Dead      int64 `json:"dlq_depth"`
	// Config is the definition of a named queue, and null for other targets.
	Config    *QueueDefinition `json:"config"`
	Delivered uint64           `json:"delivered"` // since the queues were first used
	Failed    uint64           `json:"failed"`
	// DLQUnsupported, if set, explains that the topic's broker does not support dead letters.
	DLQUnsupported string `json:"dlq_unsupported,omitempty"`
	// PartialReason is set if the counts are incomplete because a broker is unavailable.
	PartialReason string `json:"partial_reason,omitempty"`
}

// DLQTopicsRequest lists the topics and queues that have dead letters.
type DLQTopicsRequest struct {
	// IncludeEmpty also lists topics and named queues without dead letters.
	IncludeEmpty bool `json:"include_empty,omitempty"`
}

// DLQTopic gives the number of dead letters of a topic, a named queue or an execution's queue.
type DLQTopic struct {
	Topic      string `json:"topic"`
	BrokerType string `json:"broker_type"`
	Messages   int64  `json:"message_count"`
	// PartialReason is set if the count is incomplete because a broker is unavailable.
	PartialReason string `json:"partial_reason,omitempty"`
}

// DLQMessagesRequest lists the dead letters of a target, oldest first.
type DLQMessagesRequest struct {
	TargetRequest
	Offset int `json:"offset,omitempty"`
	Limit  int `json:"limit,omitempty"` // default 50, at most 1,000
}

// DLQMessage is a dead letter in the result of FunctionDLQMessages.
type DLQMessage struct {
	ID string `json:"id"`
	// Payload is the published JSON value. Other text is returned as a JSON string, and binary data
	// as a base64 string.
	Payload  json.RawMessage `json:"payload"`
	Error    string          `json:"error"`
	FailedAt int64           `json:"failed_at"` // Unix milliseconds
	Retries  uint32          `json:"retries"`   // number of deliveries
	Size     int             `json:"size_bytes"`
	// Truncated reports that the reply size limit was reached. Payload is then null and Error may
	// be shortened.
	Truncated bool `json:"truncated,omitempty"`
}

// FunctionInfoRequest looks up a function. Namespace defaults to DefaultNamespace.
type FunctionInfoRequest struct {
	FunctionID string `json:"function_id"`
	Namespace  string `json:"namespace,omitempty"`
}

// FunctionDetail describes a function and names the workers that serve it. Built-in functions are
// served by MeshWorker or ProviderWorker.
type FunctionDetail struct {
	FunctionID string   `json:"function_id"`
	Namespace  string   `json:"namespace"`
	WorkerName string   `json:"worker_name"` // the first of Workers
	Workers    []string `json:"workers"`
}

// WorkersListRequest lists workers, optionally in one namespace.
type WorkersListRequest struct {
	Namespace string `json:"namespace,omitempty"`
}

// WorkersList holds the connected workers, including the mesh itself, ordered by namespace and
// name.
type WorkersList struct {
	Workers []ListedWorker `json:"workers"`
}

// ListedWorker describes a worker to other workers. It omits the worker ID.
type ListedWorker struct {
	Name        string   `json:"name"`
	Namespace   string   `json:"namespace"`
	Status      string   `json:"status"`                    // always "connected"
	ConnectedAt int64    `json:"connected_at_ms,omitempty"` // Unix milliseconds; absent for the mesh itself
	Functions   []string `json:"functions"`                 // function IDs in all namespaces
	Count       int      `json:"function_count"`
}

// WorkerName identifies a worker by its self-assigned name.
type WorkerName struct {
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
}

// WorkersEvent reports that a worker joined or left.
type WorkersEvent struct {
	Change string     `json:"change"` // joined or left
	Worker WorkerName `json:"worker"`
}

// Values of WorkersEvent.Change.
const (
	WorkerJoined = "joined"
	WorkerLeft   = "left"
)

// FunctionsEvent reports a change in the functions that a worker serves.
type FunctionsEvent struct {
	Worker  WorkerName                `json:"worker"`
	Added   []clientwire.FunctionSpec `json:"added,omitempty"`
	Removed []clientwire.FunctionSpec `json:"removed,omitempty"`
}
