package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// statusTimeout limits one status request. It exceeds the registry's two rounds of requests to the shards.
	statusTimeout = 25 * time.Second
	// The pause between the status requests of WaitExecution doubles within these bounds.
	minStatusInterval = 25 * time.Millisecond
	maxStatusInterval = time.Second
)

// ExecutionStatus reports whether an execution has finished, and counts its messages and dead letters.
type ExecutionStatus = protocol.ExecutionStatus

// ExecutionStatus returns the current status of an execution. It returns NOT_FOUND if the execution has never
// had a message and is not closed.
func (c *Client) ExecutionStatus(ctx context.Context, execution string) (status ExecutionStatus, err error) {
	if err := scope.CheckExecution(execution); err != nil {
		return status, err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	reply, err := c.request(ctx, "read the status of execution "+execution, &nats.Msg{Subject: clientwire.SubjectExecutionStatus + execution})
	if err != nil {
		return status, err
	}
	if err := json.Unmarshal(reply.Data, &status); err != nil {
		return ExecutionStatus{}, protocol.Errorf(protocol.CodeInternal, "invalid status of execution %s: %v", execution, err)
	}
	return status, nil
}

// WaitExecution returns when an execution has no ready, running or delayed message. Dead letters are not an
// error: check the result's Dead field. It never returns between two stages of a pipeline, provided that each
// handler returns only after its publishes are confirmed. A handler that uses a Publisher must therefore wait
// for its futures.
//
// WaitExecution logs a warning if the execution cannot finish, for example because a queue is paused, and
// keeps waiting. If the deadline of ctx passes, it returns the latest status and a TIMEOUT error with those
// warnings. It returns the errors of ExecutionStatus, but outlasts any outage after the first reply.
func (c *Client) WaitExecution(ctx context.Context, execution string) (ExecutionStatus, error) {
	return pollExecution(ctx,
		func() (ExecutionStatus, error) { return c.ExecutionStatus(ctx, execution) },
		func(warning string) {
			c.log.Warn("the execution cannot finish yet", "execution", execution, "reason", warning)
		})
}

// pollExecution calls fetch until the execution has finished. It passes each new warning to warn, except
// during the first requests, when workers may still be starting.
func pollExecution(ctx context.Context, fetch func() (ExecutionStatus, error), warn func(string)) (latest ExecutionStatus, _ error) {
	var reported []string
	for interval := minStatusInterval; ; {
		status, err := fetch()
		switch {
		case err == nil && status.Finished:
			return status, nil
		case err == nil:
			latest = status
		case latest.Execution == "", !isTransient(err), errors.Is(err, errClosed()):
			return latest, err
		case ctx.Err() == nil:
			latest.Warnings = []string{protocol.AsError(err).Message}
		}
		if interval == maxStatusInterval {
			for _, warning := range latest.Warnings {
				if !slices.Contains(reported, warning) {
					warn(warning)
				}
			}
			reported = latest.Warnings
		}
		if interval = backOff(ctx, interval, maxStatusInterval); ctx.Err() != nil {
			counts := fmt.Sprintf("execution %s has not finished: %d ready, %d in flight, %d delayed, %d in handover",
				latest.Execution, latest.Ready, latest.InFlight, latest.Delayed, latest.InHandover)
			return latest, contextError(ctx, strings.Join(append([]string{counts}, latest.Warnings...), "; "))
		}
	}
}
