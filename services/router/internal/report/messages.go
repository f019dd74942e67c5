// Package report holds the summaries of messages and shards from which admin replies are built.
package report

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/triage"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Operations on delayed messages.
const (
	OpRelease = "release"
	OpCancel  = "cancel"
)

// maxPageBytes keeps the messages in one reply well below 1 MiB.
const maxPageBytes = 768 << 10

// TrimToPage returns the longest prefix that fits in maxPageBytes of JSON. The first element is
// included even if it is too large.
func TrimToPage[T any](items []T) []T {
	remaining := maxPageBytes
	for i := range items {
		var size bytes.Buffer
		if err := json.NewEncoder(&size).Encode(&items[i]); err != nil {
			return items[:i]
		}
		if remaining -= size.Len(); remaining < 0 && i > 0 {
			return items[:i]
		}
	}
	return items
}

// DescribeDeadLetter converts a stored dead letter to the DLQ service's format. includeBody adds
// the headers and payload.
func DescribeDeadLetter(stored *driver.StoredMessage, includeBody bool) protocol.DeadLetter {
	m, meta := stored.Message, &stored.Meta
	deadLetter := protocol.DeadLetter{
		MessageID: m.ID.String(), Queue: meta.Queue, Source: meta.Source, Reason: meta.Reason, Error: meta.Error,
		Attempts: meta.Attempt, Generation: meta.Generation, PublishedAt: timeFromNanos(m.PublishedAt),
		FirstFailure: timeFromNanos(meta.FirstFailure), LastFailure: timeFromNanos(cmp.Or(meta.LastFailure, m.PublishedAt)),
		SizeBytes: stored.SizeBytes(), Group: m.Group, Priority: m.Priority, Cause: triage.CauseOf(meta.Reason, meta.Error).String(),
	}
	deadLetter.Execution, deadLetter.Route, _ = scope.ParseScoped(meta.Queue)
	deadLetter.Topic = scope.SubscribedTopic(meta.Queue)
	if !includeBody {
		return deadLetter
	}
	deadLetter.Headers, deadLetter.Payload = m.Headers, m.Body
	for name, values := range m.Headers {
		if slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			if deadLetter.HeadersBase64 == nil {
				deadLetter.HeadersBase64 = make(map[string][][]byte)
			}
			for _, v := range values {
				deadLetter.HeadersBase64[name] = append(deadLetter.HeadersBase64[name], []byte(v))
			}
		}
	}
	return deadLetter
}

// DescribeDelayed converts a stored delayed message to the retry service's format.
func DescribeDelayed(stored *driver.StoredMessage) protocol.DelayedMessage {
	m, meta := stored.Message, &stored.Meta
	delayed := protocol.DelayedMessage{
		MessageID: m.ID.String(), Queue: meta.Queue, Attempt: meta.Attempt, Generation: meta.Generation,
		Reason: protocol.DelayRetry, Due: timeFromNanos(meta.Due), Error: meta.Error, Source: meta.Source,
		PublishedAt: timeFromNanos(m.PublishedAt), LastFailure: timeFromNanos(meta.LastFailure), SizeBytes: stored.SizeBytes(),
	}
	delayed.Execution, delayed.Route, _ = scope.ParseScoped(meta.Queue)
	delayed.Topic = scope.SubscribedTopic(meta.Queue)
	if meta.LastFailure == 0 {
		delayed.Reason = protocol.DelayScheduled
	}
	return delayed
}

func timeFromNanos(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}
