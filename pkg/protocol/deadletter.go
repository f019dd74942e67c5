package protocol

import "time"

// DeadLetter is a dead-lettered message and the cause of its failure. Failure times come from the
// clock of the router that observed the failure.
type DeadLetter struct {
	MessageID    string    `json:"message_id"`
	Queue        string    `json:"queue" audit:"queue"`
	Execution    string    `json:"execution,omitempty"`
	Route        string    `json:"route,omitempty"`
	Topic        string    `json:"topic,omitempty"`
	Source       string    `json:"source"` // the subscription whose delivery failed last
	Reason       Reason    `json:"reason"`
	Error        string    `json:"error"`
	Attempts     uint32    `json:"attempts"`
	Generation   uint32    `json:"generation"`
	PublishedAt  time.Time `json:"published_at"`
	FirstFailure time.Time `json:"first_failure"`
	LastFailure  time.Time `json:"last_failure"`
	SizeBytes    int       `json:"size_bytes"`
	Group        string    `json:"group,omitempty"`
	Priority     uint8     `json:"priority,omitempty"`
	Labels       Labels    `json:"labels,omitempty"`
	// UniqueKey is the key that the message takes again when it is redriven.
	UniqueKey string              `json:"unique_key,omitempty"`
	Headers   map[string][]string `json:"headers,omitempty"`
	// HeadersBase64 holds the exact bytes of header values that are not valid UTF-8. In Headers,
	// their invalid bytes are replaced with U+FFFD.
	HeadersBase64 map[string][][]byte `json:"headers_base64,omitempty"`
	Payload       []byte              `json:"payload,omitempty"` // base64 in JSON
	// Truncated reports that Payload is only a prefix of the SizeBytes bytes. This happens if a
	// program other than Waybill wrote a message to the broker that is too large for a reply.
	Truncated bool `json:"truncated,omitempty"`
	// Cause is the ID of the dead letter's DLQCause.
	Cause string `json:"cause,omitempty"`
	// Function is the ID of the function that a job calls.
	Function string `json:"function,omitempty"`
	// Stack is the stack and cause chain of Error, if the worker reported one. It is included whenever Headers is.
	Stack string `json:"stack,omitempty"`
	// Edits is the number of times that the payload was edited.
	Edits uint32 `json:"edits,omitempty" audit:"edits"`
	// OriginalPayload is the payload before the first edit. It is included whenever Headers is.
	OriginalPayload []byte `json:"original_payload,omitempty"`
	// ParentID and ParentRoute identify the message whose handler emitted or published this one in its execution.
	ParentID    string `json:"parent_id,omitempty"`
	ParentRoute string `json:"parent_route,omitempty"`
	// TraceID and SpanID identify the span of the last attempt or, if the mesh records no spans, of the publish. They are
	// hexadecimal, and empty if that span was not sampled. In a large execution, the trace can differ from that in Headers.
	TraceID string `json:"trace_id,omitempty"`
	SpanID  string `json:"span_id,omitempty"`
	// Skipped reports that the execution has continued without this message, which cannot be redriven.
	Skipped bool `json:"skipped,omitempty"`
}
