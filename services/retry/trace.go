package retry

import (
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// tracerName is the instrumentation scope of the service's spans.
const tracerName = "github.com/waybill-mq/waybill/services/retry"

// traceDelay records a span for the time that a message was delayed. The span starts at the last
// failure or, for a scheduled message, at the publish time encoded in its id.
func (s *delayQueue) traceDelay(e *ledger.Entry) {
	if s.tracer == nil {
		return
	}
	spans, since := s.ledger.TraceState(e)
	if spans == "" {
		return
	}
	began := time.Unix(0, since)
	if since == 0 {
		began = time.Unix(e.ID.Time().UnixTime())
	}
	s.tracer.RecordDelay(spans, tracing.NewDestination(e.Queue.Name), tracing.Message{ID: e.ID.String(), Generation: e.Generation}, began)
}
