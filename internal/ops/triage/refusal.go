package triage

import "github.com/waybill-mq/waybill/pkg/protocol"

// RefusalError returns the error of a redrive that refused every dead letter, keyHeld of them because of their
// unique keys. The code is CONFLICT if that was the only reason, and EXECUTION_CLOSED otherwise.
func RefusalError(refused, keyHeld int64) error {
	if keyHeld == refused {
		return protocol.Errorf(protocol.CodeConflict, "nothing was redriven, because a pending message holds the unique key of each selected dead letter: redrive again when it has finished, or discard the dead letter")
	}
	return protocol.Errorf(protocol.CodeExecutionClosed, "cannot redrive %d dead letters of closed executions: reopen the executions first (waybill execution reopen)", refused-keyHeld)
}
