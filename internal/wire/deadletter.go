package wire

import "github.com/waybill-mq/waybill/pkg/protocol"

// DLQListRequest lists dead letters, oldest first. It selects one queue, the subscribers of a topic
// or one execution. Without a selector it lists all dead letters.
type DLQListRequest struct {
	Queue     string `json:"queue,omitempty"` // full name, such as /queue/<execution>/<route>
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	After     string `json:"after,omitempty"`  // DLQPage.Next of the previous page
	Offset    int    `json:"offset,omitempty"` // the number of dead letters to skip; the cost grows with it
	Limit     int    `json:"limit,omitempty"`  // default 50, at most 1,000
	// Payloads includes payloads in the reply.
	Payloads bool `json:"payloads,omitempty"`
	// Applications narrows the selection.
	Applications Applications `json:"applications,omitempty"`
}

// DLQPage is the reply to DLQListRequest. It omits headers, and omits payloads unless they were
// requested; DLQShowRequest returns both. To stay below 1 MiB, a page may hold fewer than Limit
// dead letters.
type DLQPage struct {
	DeadLetters []protocol.DeadLetter `json:"dead_letters"`
	Total       int64                 `json:"total"`          // 0 if After was set
	Next        string                `json:"next,omitempty"` // empty on the last page
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason. Their
	// dead letters are neither listed nor counted.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// DLQShowRequest reads one dead letter with its headers and payload.
type DLQShowRequest struct {
	MessageID string `json:"message_id"`
	// Applications narrows the selection.
	Applications Applications `json:"applications,omitempty"`
}

// DLQExistsRequest checks which of the given dead letters a DLQ shard holds. It is sent to
// DLQExistsSubject.
type DLQExistsRequest struct {
	DeadLetters []DeadLetterRef `json:"dead_letters"`
}

// DeadLetterRef identifies a dead letter.
type DeadLetterRef struct {
	Queue     string `json:"queue"`
	MessageID string `json:"message_id"`
}

// DLQExistsReply has one element for each dead letter in a DLQExistsRequest, in the same order. A
// dead letter that is still being transferred to another service counts as existing.
type DLQExistsReply struct {
	Exists []bool `json:"exists"`
}

// DLQOpRequest selects dead letters to redrive or discard: one message, a queue, the subscribers of
// a topic, an execution, or all. Exactly one selector must be set, except that Queue or Topic may
// narrow MessageID. Dead letters that arrive after the request are not affected.
type DLQOpRequest struct {
	MessageID string `json:"message_id,omitempty" audit:"message"`
	Queue     string `json:"queue,omitempty" audit:"queue"`
	Topic     string `json:"topic,omitempty" audit:"topic"`
	Execution string `json:"execution,omitempty" audit:"execution"`
	All       bool   `json:"all,omitempty" audit:"all"`
	// Actor identifies the requester in the history of redriven messages. It is limited to 128
	// bytes.
	Actor string `json:"actor,omitempty"`
	// Applications narrows the selection, and does not count as a selector.
	Applications Applications `json:"applications,omitempty" audit:"applications"`
}

// DLQOpReply gives the number of dead letters that were redriven or discarded. A count of 0 is not
// an error.
type DLQOpReply struct {
	Count int64 `json:"count" audit:"count,always"`
	// Refused is the number of dead letters that were not redriven because pending messages hold their unique keys.
	Refused int64 `json:"refused,omitempty" audit:"refused"`
}
