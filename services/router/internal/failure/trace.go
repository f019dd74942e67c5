package failure

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// The retry and DLQ services record the spans of the messages that they store. The functions in this
// file record the same spans for messages that a remote broker delays or keeps as dead letters.

// TraceRemoteDelay records a span for the delay of an entry that has arrived and is due, if a remote
// broker has delayed it. The span starts at the last failure or, for a scheduled message, at the publish
// time encoded in its id. It ends at the due time, because the message may have been queued since.
func (mv *Mover) TraceRemoteDelay(e *broker.Entry) {
	if mv.Tracer == nil || e.Due == 0 {
		return
	}
	spans, lastFailure := mv.Stores.Of(e).TraceState(e)
	since, until := time.Unix(0, lastFailure), time.Unix(0, e.Due)
	if lastFailure == 0 {
		if id, _ := mv.Stores.Of(e).CopyID(e); id.Copy >= broker.MinImportCopy {
			return // the message has waited in the mesh, which has recorded the span
		}
		since = time.Unix(e.ID.Time().UnixTime())
	}
	if spans != "" && since.Before(until) {
		mv.Tracer.RecordPastDelay(spans, mv.Queues.Of(e).Destination(), tracing.Message{ID: e.ID.String(), Generation: e.Generation}, since, until)
	}
}

// traceRemoteDeadLetter records a span for e, whose message m is being written to the DLQ of a remote broker.
func (mv *Mover) traceRemoteDeadLetter(e *broker.Entry, m *broker.Message, meta *broker.Meta) {
	if mv.Tracer != nil && meta.Spans != "" {
		mv.Tracer.RecordDeadLetter(meta.Spans, mv.Queues.Of(e).Destination(),
			tracing.Message{ID: e.ID.String(), Size: len(m.Body), Attempt: meta.Attempt, Generation: meta.Generation, Labels: m.Labels()},
			time.Unix(0, meta.LastFailure), meta.Reason)
	}
}
