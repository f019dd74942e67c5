package clientwire

import "github.com/waybill-mq/waybill/pkg/protocol"

// Subjects with which an application manages its runs, dead letters and queues. One instance of the service handles
// each request.
const (
	SubjectExecutionList    = Prefix + "registry.executions"
	SubjectQueueCounts      = Prefix + "registry.queue.counts"
	SubjectQueuePause       = Prefix + "router.queue.pause"
	SubjectQueueResume      = Prefix + "router.queue.resume"
	SubjectQueuePurge       = Prefix + "router.queue.purge"
	SubjectDeadLetterSearch = Prefix + "dlq.search"
)

// ExecutionList is a page of the executions in all shards.
type ExecutionList struct {
	Executions []protocol.ExecutionStatus `json:"executions"`
	// Next is the field "after" of the request for the next page. It is empty on the last page.
	Next string `json:"next,omitempty"`
}

// QueueCounts holds the numbers of a queue's messages by their state. They are zero if the queue does not exist.
type QueueCounts struct {
	Ready    int64 `json:"ready"`     // awaiting delivery
	InFlight int64 `json:"in_flight"` // delivered and not yet settled
	Delayed  int64 `json:"delayed"`   // awaiting a retry or a scheduled time
	// InHandover counts the messages in transit between two services, or between a service and a broker.
	InHandover int64 `json:"in_handover"`
	Dead       int64 `json:"dead"`
	// Held counts a stage's messages that wait for a join or a signal, including final stages.
	Held int64 `json:"held"`
	// Paused reports that the queue is paused. For a route in all executions, at least one of its queues is.
	Paused bool `json:"paused"`
}
