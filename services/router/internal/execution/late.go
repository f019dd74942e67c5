package execution

import (
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxLateRoutes limits the routes for which late messages add counts to a summary, which must fit into one metadata entry.
const maxLateRoutes = 16

// Progress describes how far an execution has got, for a message that arrives late. See package late.
type Progress struct {
	// ClosedAt is when a close has ended its input, in Unix milliseconds. It is 0 unless a close has done so.
	ClosedAt int64
	// AwaitsInput means that further input would still be part of its outcome and result.
	AwaitsInput bool
	// HasInnerJoins means that a handler has emitted a join with members.
	HasInnerJoins bool
}

// CheckLate returns EXECUTION_CLOSED or LIMIT_EXCEEDED unless a queue's execution can report a late message.
func (t *Table) CheckLate(queueName string) (Progress, error) {
	r := t.lookup(scope.ExecutionOf(queueName))
	switch {
	case r.State == "":
		return Progress{}, protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has ended and its summary has expired, so the late message was not stored", r.id)
	case r.State == protocol.ExecutionCancelled || r.discardsMessages() || r.archived != nil:
		return Progress{}, protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has ended for good (%s), so the late message was not stored", r.id, r.State)
	}
	p := Progress{AwaitsInput: r.Summary == nil && (!r.HasFinal || r.Final != nil), HasInnerJoins: len(r.Members) > 0}
	if r.StartDigest == "" {
		p.ClosedAt = r.Closed
	}
	return p, t.Routes.check(r, queueName)
}

// AddToSummary stages that a message has been dead-lettered after its execution has succeeded.
func (t *Table) AddToSummary(queueName string, id protocol.MessageID, errorText string) {
	r, route := t.lookup(scope.ExecutionOf(queueName)), scope.Template(queueName)
	if r.Summary == nil || r.archived != nil {
		return
	}
	if r.ItemCounts == nil {
		r.ItemCounts = make(map[string][2]int64)
	}
	for _, key := range []string{"", route} {
		if items, isListed := r.ItemCounts[key]; isListed || key == "" || len(r.ItemCounts) <= maxLateRoutes {
			totals := r.Summary[key]
			totals[0]++ // published
			items[0]++  // failed
			r.Summary[key], r.ItemCounts[key] = totals, items
		}
	}
	if len(r.Failures) < protocol.MaxStatusItems {
		r.Failures = append(r.Failures, protocol.FailedItem{Route: route, MessageID: id.String(), Kind: protocol.FailureDead, Error: errorText})
	}
	t.put(r)
}

// warnOfLateMessages explains the failed items of an execution that has succeeded, all of which AddToSummary has added.
func warnOfLateMessages(s *protocol.ExecutionStatus) {
	if s.State == protocol.ExecutionSucceeded && s.Failed > 0 {
		s.Warnings = append(s.Warnings, fmt.Sprintf("%d messages arrived after the execution had succeeded, and have not run: "+
			"see `waybill dlq ls --execution %s`", s.Failed, s.Execution))
	}
}
