package shardhost

import (
	"bytes"
	"encoding/json"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Operations on delayed messages.
const (
	OpRelease = "release"
	OpCancel  = "cancel"
)

// CheckDelayedOp returns INVALID_ARGS unless action is OpRelease or OpCancel.
func CheckDelayedOp(action string) error {
	if action != OpRelease && action != OpCancel {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: must be %s or %s", action, OpRelease, OpCancel)
	}
	return nil
}

// DescribeDeadLetter returns the wire form of a dead letter from any store. full adds the headers and payload.
func DescribeDeadLetter(m *message.Message, meta *message.Meta, cause triage.CauseID, full bool) protocol.DeadLetter {
	summary, stack := message.SplitError(meta.Error)
	l := protocol.DeadLetter{
		MessageID: m.ID.String(), Queue: meta.Queue, Topic: scope.SubscribedTopic(meta.Queue), Source: meta.Source,
		Function: m.Function(), Reason: meta.Reason, Error: summary, Cause: cause.String(), Attempts: meta.Attempt, Generation: meta.Generation,
		PublishedAt: TimeOf(m.PublishedAt), FirstFailure: TimeOf(meta.FirstFailure), LastFailure: TimeOf(meta.LastFailure),
		SizeBytes: len(m.Body), Group: m.Group, Priority: m.Priority, UniqueKey: meta.UniqueKey().Key, Edits: m.Edits,
	}
	l.Execution, l.Route, _ = scope.ParseScoped(meta.Queue) // empty for a queue outside an execution
	l.Labels, _ = protocol.ParseLabels(m.Labels())          // the ingress has validated them
	if m.ParentRoute != "" {
		l.ParentID, l.ParentRoute = m.ParentID.String(), m.ParentRoute
	}
	if span := tracing.LastSpan(m.Headers, meta.Spans); span.IsSampled() {
		l.TraceID, l.SpanID = span.TraceID().String(), span.SpanID().String()
	}
	if full {
		l.Headers, l.HeadersBase64, l.Payload, l.Stack = m.Headers, binaryHeaders(m.Headers), m.Body, stack
	}
	return l
}

// binaryHeaders returns the headers with values that are not valid UTF-8 and therefore cannot be JSON strings.
func binaryHeaders(headers map[string][]string) (found map[string][][]byte) {
	for name, values := range headers {
		if !slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			continue
		}
		if found == nil {
			found = make(map[string][][]byte)
		}
		for _, v := range values {
			found[name] = append(found[name], []byte(v))
		}
	}
	return found
}

// DescribeDelayed returns the wire form of a delayed message from any store.
func DescribeDelayed(m *message.Message, meta *message.Meta) wire.DelayedMessage {
	d := wire.DelayedMessage{
		MessageID: m.ID.String(), Queue: meta.Queue, Topic: scope.SubscribedTopic(meta.Queue), Attempt: meta.Attempt, Generation: meta.Generation,
		Reason: wire.DelayRetry, Due: TimeOf(meta.Due), Function: m.Function(), Source: meta.Source,
		PublishedAt: TimeOf(m.PublishedAt), LastFailure: TimeOf(meta.LastFailure), SizeBytes: len(m.Body),
	}
	d.Error, _ = message.SplitError(meta.Error)
	d.Execution, d.Route, _ = scope.ParseScoped(meta.Queue)
	if meta.LastFailure == 0 && meta.FirstFailure == 0 {
		d.Reason = wire.DelayScheduled
	}
	return d
}

// TimeOf converts Unix nanoseconds to a time in UTC, and 0 to the zero time.
func TimeOf(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}

// TrimToPage returns the longest prefix that fits in triage.MaxPageBytes of JSON. The first element is
// included even if it is too large.
func TrimToPage[T any](items []T) []T {
	remaining := triage.MaxPageBytes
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

// InsertBounded inserts item into a sorted slice, and keeps only the first limit elements.
func InsertBounded[T any](sorted []T, item T, limit int, compare func(a, b T) int) []T {
	if len(sorted) == limit {
		if compare(sorted[limit-1], item) <= 0 {
			return sorted
		}
		sorted = sorted[:limit-1]
	}
	place, _ := slices.BinarySearchFunc(sorted, item, compare)
	return slices.Insert(sorted, place, item)
}
