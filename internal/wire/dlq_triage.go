package wire

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DLQSelector selects dead letters. A dead letter must satisfy every field that is set, so the zero
// value selects all of them. At most one of Queue, Topic and Execution may be set.
type DLQSelector struct {
	// MessageIDs selects the dead letters of these messages, at most 1,000. An element of the form ID@QUEUE, with
	// a full name, selects only the one in that queue, such as one subscriber's copy of a topic's message.
	MessageIDs []string `json:"message_ids,omitempty"`
	Queue      string   `json:"queue,omitempty"` // full name, such as /queue/<execution>/<route>
	Topic      string   `json:"topic,omitempty"` // all subscribers of the topic
	Execution  string   `json:"execution,omitempty"`
	// Cause is the ID of a DLQCause.
	Cause string `json:"cause,omitempty"`
	// Error selects dead letters whose error contains this text, ignoring case.
	Error string `json:"error,omitempty"`
	// Search selects dead letters whose payload, or one of whose header values, contains this text. A JSON payload
	// also matches in its indented form.
	Search string `json:"search,omitempty"`
	// Labels selects dead letters that have all of these labels.
	Labels protocol.Labels `json:"labels,omitempty"`
	// Task selects the dead letters that the task with this ID has redriven and that have failed again.
	Task string `json:"task,omitempty"`
	// Since (inclusive) and Until (exclusive) limit the time of the last failure. If either is set,
	// external messages without a timestamp are not selected.
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"`
	// Filter is a filter in the language of package filter. The root "input" is the payload, and
	// "metadata.headers" has the first value of each header under its lowercase name. Other paths are
	// rejected with INVALID_ARGS.
	Filter json.RawMessage `json:"filter,omitempty"`
	// Applications selects the dead letters of these applications' stages and named queues. A task that has no other
	// condition still needs TaskStartRequest.All.
	Applications Applications `json:"applications,omitempty"`
}

// DLQSearchRequest reads one page of the dead letters that match a selector.
type DLQSearchRequest struct {
	Selector DLQSelector `json:"selector,omitzero"`
	After    string      `json:"after,omitempty"` // DLQSearchPage.Next of the previous page
	Limit    int         `json:"limit,omitempty"` // default 50, at most 1,000
	// Full includes the headers and payload of each dead letter.
	Full bool `json:"full,omitempty"`
	// Unordered reads one shard after another instead of merging them by failure time, which is faster
	// for reading all matches. It must be the same for every page.
	Unordered bool `json:"unordered,omitempty"`
	// Direct reads remote brokers from the start of each queue, in the broker's order, instead of indexing the queue
	// first. It is fast for the first pages of a long queue, and ends after 10,000 dead letters. The selector may
	// have only a queue, topic or execution, and one message id.
	Direct bool `json:"direct,omitempty"`
	// Recent limits a direct search for one message to the remote queues in which a router has recently seen it.
	Recent bool `json:"recent,omitempty"`
}

// DLQSearchPage is the reply to DLQSearchRequest. The work and size of one page are bounded, so a
// page may be short or even empty although more dead letters match. The search is complete when
// Next is empty.
type DLQSearchPage struct {
	DeadLetters []protocol.DeadLetter `json:"dead_letters"`
	Next        string                `json:"next,omitempty"`
	// Total is the number of dead letters in the selected queues. It is set on the first page of a direct search.
	Total int64 `json:"total,omitempty"`
	// Unsupported is set if a direct search selects a queue or topic whose broker has no dead letters.
	Unsupported *protocol.Error `json:"unsupported,omitempty"`
	// UnavailableBrokers lists the brokers that could not be searched, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// DLQCausesRequest groups the dead letters that match a selector by cause.
type DLQCausesRequest struct {
	Selector DLQSelector `json:"selector,omitzero"`
	Limit    int         `json:"limit,omitempty"` // maximum number of causes; default 50, at most 200
	After    string      `json:"after,omitempty"` // DLQCausesReply.Next of the previous reply
	// CountSkipped requests DLQCausesReply.Skipped, which visits each dead letter. The reply may then lack its causes.
	CountSkipped bool `json:"count_skipped,omitempty"`
}

// DLQCausesReply is the reply to DLQCausesRequest.
type DLQCausesReply struct {
	Causes []DLQCause `json:"causes"` // most frequent first
	// Total is the number of matching dead letters, including those of omitted causes.
	Total int64 `json:"total"`
	// Skipped is the part of Total that executions have skipped; see DLQCausesRequest.CountSkipped.
	Skipped int64 `json:"skipped,omitempty"`
	// OmittedCauses is the number of causes that exceeded the limit. It is an estimate if a shard has
	// more than 200 causes.
	OmittedCauses int64 `json:"omitted_causes,omitempty"`
	// Next is set if the reply covers only some of the dead letters, because the selector requires
	// reading them. Repeat the request with this cursor and add up the replies.
	Next string `json:"next,omitempty"`
	// UnavailableBrokers lists the brokers that could not be searched, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// DLQCause is a group of dead letters that have the same reason, normalized error and function.
type DLQCause struct {
	// ID is a short hash of Reason, Pattern and Function. It is the same on every mesh.
	ID     string          `json:"id"`
	Reason protocol.Reason `json:"reason"`
	// Function is set if the dead letters are jobs that call this function.
	Function string `json:"function,omitempty"`
	// Pattern is the error with placeholders for its variable parts, such as ids and timestamps.
	Pattern   string    `json:"pattern"`
	Count     int64     `json:"count"`
	FirstSeen time.Time `json:"first_seen"` // earliest last failure
	LastSeen  time.Time `json:"last_seen"`  // latest last failure
	// Queues holds the names of up to five queues with such dead letters.
	Queues []string `json:"queues"`
	// Sample is one of the dead letters, without headers and payload, and with at most 1 KiB of its error.
	Sample protocol.DeadLetter `json:"sample"`
}

// DLQApplyRequest redrives or discards one batch of the dead letters that match a selector. It is
// sent between services; clients start a Task instead. A dead letter is affected by at most one of
// several concurrent requests, and a request may be repeated after a failure.
type DLQApplyRequest struct {
	Action   string      `json:"action"` // "redrive" or "discard"
	Selector DLQSelector `json:"selector,omitzero"`
	After    string      `json:"after,omitempty"` // DLQApplyReply.Next of the previous batch
	Limit    int         `json:"limit"`           // maximum number of dead letters to affect
	Actor    string      `json:"actor,omitempty"`
	// Direct is like DLQSearchRequest.Direct, for a selector with one message id.
	Direct bool `json:"direct,omitempty"`
	// FailedBefore makes a router skip the dead letters that last failed at or after this time. Unlike
	// Selector.Until, it does not exclude external messages without a timestamp.
	FailedBefore time.Time `json:"failed_before,omitzero"`
}

// DLQApplyReply is the reply to DLQApplyRequest. The work of one batch is bounded, so Count may be
// below the limit although more dead letters match. The operation is complete when Next is empty.
type DLQApplyReply struct {
	Count int64 `json:"count"`
	// Refused is the number of dead letters that were not redriven because they are skipped, or pending messages hold
	// their unique keys.
	Refused int64  `json:"refused,omitempty"`
	Next    string `json:"next,omitempty"`
	// UnavailableBrokers describes the brokers that the batch skipped. Count is then 0, so the caller can
	// either repeat the request or continue at Next without these brokers' dead letters.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}
