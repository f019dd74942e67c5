package wire

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DelayedListRequest lists delayed messages in order of due time. It selects one queue, the
// subscribers of a topic or one execution. Without a selector it lists all delayed messages.
type DelayedListRequest struct {
	Queue     string `json:"queue,omitempty"` // full name, such as /queue/<execution>/<route>
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	Function  string `json:"function,omitempty"` // selects the jobs that call this function
	// After is DelayedPage.Next from the previous page.
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"` // default 50, at most 1,000
}

// DelayedPage is the reply to DelayedListRequest. To stay below 1 MiB, a page may hold fewer than
// Limit messages. Next is empty on the last page.
type DelayedPage struct {
	Messages []DelayedMessage `json:"messages"`
	Total    int64            `json:"total"` // delayed messages on all pages, of any function
	Next     string           `json:"next,omitempty"`
	// Unlisted is set on the last page. It is the part of Total that is inside remote brokers, which no page includes.
	Unlisted int64 `json:"unlisted,omitempty"`
	// UnavailableBrokers lists the brokers that could not be queried, each with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// UnlistedError returns the UNSUPPORTED error that explains p.Unlisted.
func (p *DelayedPage) UnlistedError() *protocol.Error {
	return protocol.Errorf(protocol.CodeUnsupported, "cannot list the %d delayed messages inside remote brokers: "+
		"set `delay: mesh` on the broker to store later retries in the mesh", p.Unlisted)
}

// DelayReason is the cause of a message's delay.
type DelayReason string

// Delay reasons.
const (
	DelayRetry     DelayReason = "retry"     // backoff after a failed attempt
	DelayScheduled DelayReason = "scheduled" // delivery time requested by the publisher
)

// DelayedMessage describes a message that is held until Due.
type DelayedMessage struct {
	MessageID   string      `json:"message_id"`
	Queue       string      `json:"queue"`
	Execution   string      `json:"execution,omitempty"`
	Route       string      `json:"route,omitempty"`
	Topic       string      `json:"topic,omitempty"`
	Function    string      `json:"function,omitempty"`
	Attempt     uint32      `json:"attempt"` // attempt number of the next delivery
	Generation  uint32      `json:"generation"`
	Reason      DelayReason `json:"reason"`
	Due         time.Time   `json:"due"`
	Error       string      `json:"error,omitempty"`  // error of the last failed attempt
	Source      string      `json:"source,omitempty"` // the subscription whose delivery failed last
	PublishedAt time.Time   `json:"published_at"`
	LastFailure time.Time   `json:"last_failure,omitzero"`
	SizeBytes   int         `json:"size_bytes"`
}

// DelayedOpRequest selects delayed messages to release or cancel: one message, a queue, the
// subscribers of a topic, an execution, or all. Exactly one selector must be set. Messages that
// arrive after the request are not affected. Delayed messages inside a remote broker can only be cancelled in bulk.
type DelayedOpRequest struct {
	MessageID string `json:"message_id,omitempty" audit:"message"`
	Queue     string `json:"queue,omitempty" audit:"queue"`
	Topic     string `json:"topic,omitempty" audit:"topic"`
	Execution string `json:"execution,omitempty" audit:"execution"`
	All       bool   `json:"all,omitempty" audit:"all"`
	Actor     string `json:"actor,omitempty"` // identifies the requester in message histories
	// DryRun and Snapshot are like those of QueuePurgeRequest. They exclude MessageID.
	DryRun   bool   `json:"dry_run,omitempty"`
	Snapshot string `json:"snapshot,omitempty"`
}

// DelayedOpReply gives the number of messages that were released or canceled. A count of 0 is not
// an error.
type DelayedOpReply struct {
	Count int64 `json:"count" audit:"count,always"`
	// InHandover is set when a single message is cancelled. It counts the copies that were skipped
	// because they are being transferred back to their queues.
	InHandover int64 `json:"in_handover,omitempty"`
	// Snapshot is set in the reply to a dry run.
	Snapshot string `json:"snapshot,omitempty"`
}
