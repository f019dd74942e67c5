package protocol

import (
	"slices"
	"strings"
)

// Headers that the mesh defines. All other headers belong to the publisher and are delivered
// unchanged.
const (
	// HeaderAttempt is the 1-based attempt number of a delivery. Only the mesh sets it; a publish
	// that contains it is rejected.
	HeaderAttempt = "x-delivery-attempt"
	// HeaderMessageID is the message ID, which is stable across retries and redrives.
	HeaderMessageID = "Waybill-Message-Id"
	// HeaderGeneration is the number of times the message was redriven. It is absent for 0.
	HeaderGeneration = "Waybill-Generation"
	// HeaderTimeout is the delivery's time limit in milliseconds.
	HeaderTimeout = "Waybill-Timeout-Ms"
	// HeaderMaxRetries is the number of failed attempts after which the message is dead-lettered.
	HeaderMaxRetries = "Waybill-Max-Retries"
	// HeaderEpoch is the epoch of the shard's owner. A worker ignores a delivery whose epoch is
	// below the highest that it has seen for that shard.
	HeaderEpoch = "Waybill-Epoch"
	// HeaderExecution is the execution of a delivery to a subscription that has
	// SubscriptionSpec.AllExecutions. Other deliveries do not have it.
	HeaderExecution = "Waybill-Execution"
	// HeaderOutcome is the Outcome in a reply to a delivery. A reply with neither this header nor
	// an error header acknowledges the delivery.
	HeaderOutcome = "Waybill-Outcome"
	// HeaderError is a single-line error text in a reply. A non-empty reply body holds the full
	// text and takes precedence.
	HeaderError = "Waybill-Error"

	// HeaderRetryAfter is the minimum retry delay, in milliseconds, in a reply whose Outcome is
	// Failed, and the delay in one whose Outcome is Snoozed.
	HeaderRetryAfter = "Waybill-Retry-After-Ms"

	// HeaderDedup deduplicates a publish within its queue or topic for
	// DedupWindow.
	HeaderDedup = "Nats-Msg-Id"
	// HeaderDeliverAt and HeaderDelayMs schedule a publish. HeaderDeliverAt is the earliest
	// delivery time, in RFC 3339 with a time zone or in Unix milliseconds. HeaderDelayMs is a delay
	// from arrival. At most one may be set, and neither is delivered to the worker.
	HeaderDeliverAt = "Waybill-Deliver-At"
	HeaderDelayMs   = "Waybill-Delay-Ms"
	// HeaderGroup is the message group, any text of at most MaxGroup bytes. A FIFO queue delivers
	// each group's messages in order, one at a time. HeaderPriority is a priority from 0 to 255; a
	// priority queue delivers higher values first. Both headers are delivered unchanged.
	HeaderGroup    = "Waybill-Group"
	HeaderPriority = "Waybill-Priority"
	// HeaderServiceError and HeaderServiceErrorCode are the error headers of NATS micro. In a reply
	// to a delivery they mean Failed.
	HeaderServiceError     = "Nats-Service-Error"
	HeaderServiceErrorCode = "Nats-Service-Error-Code"
	// HeaderStatus is set by the NATS server (503: no responders).
	HeaderStatus = "Status"
	// StatusNoResponders is the HeaderStatus of a request that had no subscriber. A worker also
	// replies with it to a delivery for an unknown subscription.
	StatusNoResponders = "503"

	// HeaderCorrelation is an application-defined correlation ID. The mesh does not interpret it.
	HeaderCorrelation = "x-correlation-id"

	// ReplyUnsampled is a suffix for the reply subject of a publish without a traceparent. It marks
	// the message as not sampled by the publisher, so that the mesh does not sample it again, and
	// avoids the cost of a header.
	ReplyUnsampled = "~"
	// ReplySlot starts a request id that names a publish slot, in the reply subject of a publish on a
	// shard subject. The slot makes it safe to resend a message that has no HeaderDedup.
	ReplySlot = "="

	// HeaderTraceparent, HeaderTracestate and HeaderBaggage carry the publisher's W3C Trace Context
	// and W3C Baggage. They are stored unchanged, except that SanitizeTrace removes malformed or
	// oversized parts. If the mesh records a span for a delivery, the delivered traceparent names
	// that span as the parent. In a large execution, the span can belong to a linked trace.
	HeaderTraceparent = "traceparent"
	HeaderTracestate  = "tracestate"
	HeaderBaggage     = "baggage"
)

// reservedExact holds the lowercase names of headers that the mesh or a broker interprets.
var reservedExact = map[string]bool{
	HeaderAttempt: true,
	"status":      true, // NATS treats it as a server status
	// AMQP 0-9-1 (RabbitMQ).
	"cc": true, "bcc": true, "x-death": true, "x-first-death-exchange": true,
	"x-first-death-queue": true, "x-first-death-reason": true,
	"x-last-death-exchange": true, "x-last-death-queue": true, "x-last-death-reason": true,
	"x-delivery-count": true, "x-acquired-count": true,
	// STOMP frames.
	"destination": true, "destination-type": true, "receipt": true, "receipt-id": true, "transaction": true, "persistent": true,
	"selector": true, "content-length": true, "subscription": true, "message-id": true,
	"ack": true, "id": true, "expires": true, "priority": true, "redelivered": true, "session": true,
	"reply-to": true, "browser": true, "breadcrumbid": true,
}

var reservedPrefix = []string{"nats-", "waybill-", "amq_", "amq-", "_amq_", "_amq-", "jms", "x-opt-", "x-match"}

// ReservedHeader reports whether publishers are forbidden to set the header. The comparison ignores
// case. HeaderDedup, HeaderDeliverAt, HeaderDelayMs, HeaderTTL, HeaderExpiresAt,
// HeaderGroup and HeaderPriority are not reserved. Nor are HeaderLabels and HeaderOnEnd, in that spelling.
func ReservedHeader(name string) bool {
	if name == HeaderLabels || name == HeaderOnEnd {
		return false
	}
	lower := strings.ToLower(name)
	switch lower {
	case "nats-msg-id", "waybill-deliver-at", "waybill-delay-ms", "waybill-group", "waybill-priority":
		return false
	case "waybill-ttl-ms", "waybill-expires-at":
		return false
	}
	if reservedExact[lower] {
		return true
	}
	return slices.ContainsFunc(reservedPrefix, func(p string) bool { return strings.HasPrefix(lower, p) })
}

// CheckHeaders validates the headers of a publish. It returns:
//   - RESERVED_HEADER for a reserved name
//   - INVALID_ARGS for a repeated or malformed name, or a value that NATS would alter
//   - LIMIT_EXCEEDED if the headers exceed MaxHeaderBytes
func CheckHeaders(headers map[string][]string) error {
	size := 0
	for name, values := range headers {
		if ReservedHeader(name) {
			return Errorf(CodeReservedHeader, "header %q is reserved: rename it (names that start with Nats- or Waybill-, and broker control headers, cannot be published)", name)
		}
		if name == "" || strings.ContainsFunc(name, invalidNameRune) {
			return Errorf(CodeInvalidArgs, "header name %q is malformed: use only letters, digits and !#$%%&'*+-.^_`|~", name)
		}
		if len(values) != 1 {
			return Errorf(CodeInvalidArgs, "header %q has %d values: send one", name, len(values))
		}
		if err := CheckHeaderValue(name, values[0]); err != nil {
			return err
		}
		size += len(name) + len(values[0]) + 4
	}
	if size > MaxHeaderBytes {
		return Errorf(CodeLimitExceeded, "headers of %d bytes exceed the limit of %d", size, MaxHeaderBytes)
	}
	return nil
}

// CheckHeaderValue returns INVALID_ARGS if NATS cannot transmit value unchanged.
func CheckHeaderValue(name, value string) error {
	if strings.ContainsAny(value, "\r\n\x00") {
		return Errorf(CodeInvalidArgs, "the value of header %q contains CR, LF or NUL: encode it", name)
	}
	if strings.Trim(value, " \t") != value {
		return Errorf(CodeInvalidArgs, "the value of header %q begins or ends with white space, which NATS strips: encode it", name)
	}
	return nil
}

// invalidNameRune reports whether r is not allowed in an HTTP field name. NATS clients refuse to
// send such header names.
func invalidNameRune(r rune) bool {
	return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r)
}
