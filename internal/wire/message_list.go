package wire

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// StateRunning is the state of a listed message that a worker has received and not yet finished.
const StateRunning = "running"

// Limits of MessagesRequest.Limit.
const (
	DefaultMessagesLimit = 50
	MaxMessagesLimit     = 1000
)

// MessagesRequest lists the messages that are in one state, without changing anything. It selects one queue, the
// subscribers of a topic or one execution. Without a selector it covers all queues. StateReady requires Queue.
//
// Ready messages are ordered as in a PeekPage, running ones by their start, delayed ones by due time, and dead
// letters by their last failure. A message that changes its state between two pages may be omitted or repeated.
type MessagesRequest struct {
	State     string `json:"state"`           // StateReady, StateRunning, StateDelayed or StateDead
	Queue     string `json:"queue,omitempty"` // full name
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	Function  string `json:"function,omitempty"` // selects the jobs that call this function, in any namespace
	After     string `json:"after,omitempty"`    // MessagesPage.Next of the previous page
	Limit     int    `json:"limit,omitempty"`    // default DefaultMessagesLimit
	// Payloads includes headers and payloads. It requires StateReady.
	Payloads bool `json:"payloads,omitempty"`
	// Load requests MessagesPage.Load. It requires StateRunning.
	Load bool `json:"load,omitempty"`
}

// MessagesPage is the reply to MessagesRequest. The work and size of a page are bounded, so it may be short or even
// empty although more messages match. The list ends when Next is empty.
type MessagesPage struct {
	Messages []ListedMessage `json:"messages"`
	Next     string          `json:"next,omitempty"`
	// Incomplete gives the reasons why matching messages may be missing from the list.
	Incomplete []string `json:"incomplete,omitempty"`
	// Load counts the matching messages of all pages by worker.
	Load []WorkerLoad `json:"load,omitempty"`
}

// ListedMessage is a message in a MessagesPage. Attempt is the number of the next delivery, except that it is the
// current one of a running message and the last one of a dead letter. SizeBytes may include the headers. Group,
// UniqueKey and ExpiresAt are set only together with the payload.
type ListedMessage struct {
	ReadyMessage
	Queue string `json:"queue"`
	State string `json:"state"`

	// The following fields describe a running message.
	Worker    string    `json:"worker,omitempty"`
	WorkerID  string    `json:"worker_id,omitempty"`
	StartedAt time.Time `json:"started_at,omitzero"` // when the router sent it to the worker
	RunningMs int64     `json:"running_ms,omitempty"`
	// Recovered reports that the delivery began before a restart or failover. StartedAt and RunningMs then count from
	// when the worker reported it.
	Recovered bool `json:"recovered,omitempty"`
	// Overdue reports that the delivery has timed out, and that its FIFO group waits for the handler to stop.
	Overdue bool `json:"overdue,omitempty"`

	// The following fields describe a delayed message or a dead letter.
	Due         time.Time       `json:"due,omitzero"`
	Reason      protocol.Reason `json:"reason,omitempty"` // of a dead letter
	Error       string          `json:"error,omitempty"`  // of the last failed attempt
	LastFailure time.Time       `json:"last_failure,omitzero"`
}

// WorkerLoad counts the messages that a worker is running for one subscription, or the jobs for one function.
type WorkerLoad struct {
	WorkerID     string `json:"worker_id"`
	Subscription string `json:"subscription,omitempty"`
	Function     string `json:"function,omitempty"`
	Running      int    `json:"running"`
}
