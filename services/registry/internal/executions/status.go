package executions

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// roundTimeout limits one round of requests to the shards. It exceeds a router's timeout for a broker query.
const roundTimeout = 10 * time.Second

// StatusChecker determines whether executions have finished. All fields are required.
type StatusChecker struct {
	Manager *Manager
	// Progress returns the sum of the reports of all shards.
	Progress func(ctx context.Context, execution string) progress.Report
}

// Status returns the status of an execution. It returns NOT_FOUND if the execution has never had a message
// and is not closed, because a caller that is ahead of the producer must not see it as finished.
func (c *StatusChecker) Status(ctx context.Context, id string, _ protocol.Empty) (protocol.ExecutionStatus, error) {
	if err := scope.CheckExecution(id); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	r := c.round(ctx, id)
	if r.IsIdle() {
		// A message can move to a shard that has reported from one that has not. The counters then change.
		first := r
		r = c.round(ctx, id)
		r.Finished = r.IsIdle() && r.Epoch == first.Epoch && r.Changes == first.Changes && r.Dead == first.Dead
	}
	if r.Finished && r.Changes == 0 && r.Dead == 0 {
		doc, err := c.Manager.read(ctx, id)
		if err != nil {
			return protocol.ExecutionStatus{}, err
		}
		if doc == nil {
			return protocol.ExecutionStatus{}, protocol.Errorf(protocol.CodeNotFound,
				"execution %s has never had a message: check the id, and wait for it only after its first publish is confirmed", id)
		}
	}
	r.Trim()
	if r.PartialReason != "" {
		r.Warnings = slices.Insert(r.Warnings, 0, r.PartialReason)
	}
	r.Execution = id
	return r.ExecutionStatus, nil
}

func (c *StatusChecker) round(ctx context.Context, id string) progress.Report {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	return c.Progress(ctx, id)
}
