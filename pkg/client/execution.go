package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// statusTimeout limits one status request, for which a router may query other services and remote brokers.
	statusTimeout = 25 * time.Second
	// firstWait and maxWait bound the time for which a router holds a request of WaitExecution. It replies as soon as
	// the execution finishes, so they only determine when warnings appear and when a lost request is noticed.
	firstWait = time.Second
	maxWait   = 5 * time.Second
	// cancelWait allows for the time that a router spends deleting messages before it replies.
	cancelWait = 5 * time.Second
)

// ExecutionStatus holds the state of an execution and its message counts, in total and per route.
type ExecutionStatus = protocol.ExecutionStatus

// ExecutionStatus returns the progress of an execution, or its summary if it has ended. It returns NOT_FOUND if the
// execution has never had a message and is not closed, or if its summary has expired.
func (c *Client) ExecutionStatus(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.fetchStatus(ctx, execution, clientwire.ExecutionStatusRequest{})
}

func (c *Client) fetchStatus(ctx context.Context, execution string, q clientwire.ExecutionStatusRequest) (ExecutionStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.requestExecution(ctx, execution, statusRequest{
		action: "read the status of", subject: clientwire.SubjectExecutionStatus, body: q,
		wait: time.Duration(q.WaitMs) * time.Millisecond, failsFast: !c.clustered, isMinimal: q.Result && q.WaitMs > 0,
	})
}

// CloseExecution declares that an execution has received all of its input, and returns without waiting for the
// outcome (see WaitExecution). Publishes from outside its handlers then fail with EXECUTION_CLOSED, while
// follow-ups, retries and redrives continue. Closing cannot be undone. An unknown execution is NOT_FOUND. If this
// process has added input with PublishTx, the error is CONFLICT; use CloseTx.
//
// CloseExecution is idempotent, and retries during an outage as Publish does.
func (c *Client) CloseExecution(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.CloseExecutionWith(ctx, execution, Ending{})
}

// CloseExecutionWith is like CloseExecution, and gives the execution a final stage, an OnEnd job or both. It returns
// CONFLICT if the execution is not open and was not closed with an equal ending.
//
// An open execution keeps results only for the stages of applications. If another route has acknowledged a message,
// Delivery.Results therefore returns an error in the final stage.
func (c *Client) CloseExecutionWith(ctx context.Context, execution string, ending Ending) (status ExecutionStatus, err error) {
	if outboxInputs.has(execution) {
		return status, protocol.Errorf(protocol.CodeConflict, "execution %s was not closed, because the close could overtake its input in the table waybill_outbox: "+
			"close it in a transaction too (CloseTx, CloseExecutionTx or CloseAfterTx)", execution)
	}
	var q clientwire.ExecutionCloseRequest
	if q.Ending, err = ending.encode(ctx, execution); err != nil {
		return status, err
	}
	return c.requestExecution(ctx, execution, statusRequest{action: "close", subject: clientwire.SubjectExecutionClose, body: q})
}

// CancelExecution ends an execution for good. It discards all messages, including dead letters, and cancels the
// contexts of running handlers. If the result has DeletionPending, the deletion continues in the background.
//
// CancelExecution is idempotent, and retries during an outage as Publish does. It returns CONFLICT if the execution
// has succeeded.
func (c *Client) CancelExecution(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.requestExecution(ctx, execution, statusRequest{
		action: "cancel", subject: clientwire.SubjectExecutionCancel, wait: cancelWait, body: clientwire.ExecutionCancelRequest{Actor: c.name},
	})
}

// statusRequest is a request with a JSON reply, such as an ExecutionStatus. A copy is sent if the reply is overdue.
type statusRequest struct {
	action    string // describes the request in a FORBIDDEN error
	subject   string
	body      any
	wait      time.Duration // how long the router may hold its reply
	failsFast bool          // UNAVAILABLE is not retried, except during a restart
	isUnsafe  bool          // TIMEOUT is not retried, because a second copy could have a further effect
	isMinimal bool          // see clientwire.HeaderPrefer
	header    nats.Header
}

// retries reports whether q is sent again after err. An instance that stops replies with TIMEOUT, also without a cluster.
func (q *statusRequest) retries(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodeUnavailable && !q.failsFast || code == protocol.CodeTimeout && !q.isUnsafe
}

func (c *Client) requestExecution(ctx context.Context, execution string, q statusRequest) (status ExecutionStatus, _ error) {
	if err := scope.CheckExecution(execution); err != nil {
		return status, err
	}
	q.action, q.subject = q.action+" execution "+execution, q.subject+execution
	err := c.requestStatus(ctx, q, &status)
	return status, err
}

// requestStatus sends q and decodes the reply into status.
func (c *Client) requestStatus(ctx context.Context, q statusRequest, status any) error {
	var encoded bytes.Buffer
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false) // it could push the value of a signal over its size limit
	if err := encoder.Encode(q.body); err != nil {
		return protocol.AsError(err)
	}
	body := bytes.TrimSpace(encoded.Bytes())
	ctx, cancel := c.withFailoverTimeout(ctx)
	defer cancel()
	began := time.Now()
	retries := func(err error) bool { return q.retries(err) || c.restart.explains(err, began) }
	reply, err := repeatRequest(ctx, q.wait+repeatInterval, retries, func(ctx context.Context) (*nats.Msg, error) {
		msg := &nats.Msg{Subject: q.subject, Data: body, Header: maps.Clone(q.header)}
		if q.isMinimal {
			msg.Header = nats.Header{clientwire.HeaderPrefer: {clientwire.PreferMinimal}}
		}
		return c.requestOnce(ctx, q.action, msg)
	})
	if err != nil {
		return c.withOutageCause(err)
	}
	if err := json.Unmarshal(reply.Data, status); err != nil {
		return protocol.Errorf(protocol.CodeInternal, "failed to %s: invalid reply: %v", q.action, err)
	}
	return nil
}

// WaitExecution returns when a closed execution has ended, or when an open one has no ready, running or delayed
// message. A failed or cancelled execution is not an error: check the result's State, or Dead if it is open.
// WaitExecution never returns between two stages of a pipeline, provided that each handler uses Delivery.Emit or
// returns only after its publishes are confirmed.
//
// WaitExecution logs a warning if the execution cannot finish, for example because a queue is paused, and
// keeps waiting. If the deadline of ctx passes, it returns the latest status and a TIMEOUT error with those
// warnings and the awaited signals. It returns the errors of ExecutionStatus, but outlasts any outage after the first reply.
// It also waits for the relay to send the rows that this process has inserted for the execution; see StartTx.
func (c *Client) WaitExecution(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.waitExecution(ctx, execution, nil, clientwire.ExecutionStatusRequest{})
}

func (c *Client) waitExecution(ctx context.Context, execution string, known *ExecutionStatus, q clientwire.ExecutionStatusRequest) (ExecutionStatus, error) {
	defer watchHandlerWait(ctx, "execution "+execution)()
	if known == nil && awaitedExecutions.has(execution) {
		known = &ExecutionStatus{Execution: execution}
	}
	return awaitExecution(ctx, known,
		func(wait time.Duration) (ExecutionStatus, error) {
			q.WaitMs = wait.Milliseconds()
			status, err := c.fetchStatus(ctx, execution, q)
			return status, awaitedExecutions.check(execution, status.State != protocol.ExecutionOpen, err)
		},
		func(warning string) {
			c.log.Warn("the execution cannot finish yet", "execution", execution, "reason", warning)
		})
}

// awaitExecution calls fetch until the execution has finished. It passes each new warning to warn, except for
// those of the first reply, when workers may still be starting. known, unless it is nil, takes the place of that reply.
func awaitExecution(ctx context.Context, known *ExecutionStatus, fetch func(wait time.Duration) (ExecutionStatus, error), warn func(string)) (latest ExecutionStatus, err error) {
	wait := firstWait
	if known != nil && !known.Finished { // a finished one may lack the result
		latest = *known
		if deadline, ok := ctx.Deadline(); ok { // a TIMEOUT should quote a current status
			wait = max(time.Millisecond, min(wait, time.Until(deadline)/2))
		}
	} else if latest, err = fetch(0); err != nil || latest.Finished {
		return latest, err
	}
	var reported []string
	hasReply := known == nil || known.Finished
	for ; ctx.Err() == nil; wait = min(2*wait, maxWait) {
		next := time.Now().Add(repeatDelay)
		switch status, err := fetch(wait); {
		case err == nil && status.Finished:
			return status, nil
		case err == nil:
			latest, hasReply = status, true
		case ctx.Err() != nil:
			continue
		case !isTransient(err), errors.Is(err, errClosed()):
			return latest, err
		default:
			latest.Warnings = []string{protocol.AsError(err).Message}
			if errors.Is(err, errNotRelayed) && wait < maxWait { // a relay needs a moment, which deserves no warning
				waitFor(ctx, nil, time.Until(next))
				continue
			}
		}
		for _, warning := range latest.Warnings {
			if !slices.Contains(reported, warning) {
				warn(warning)
			}
		}
		reported = latest.Warnings
		waitFor(ctx, nil, time.Until(next))
	}
	if !hasReply {
		unknown := "no status of execution " + latest.Execution + " has arrived (check `waybill cluster status`)"
		return latest, contextError(ctx, strings.Join(append([]string{unknown}, latest.Warnings...), "; "))
	}
	return latest, contextError(ctx, explainWait(latest))
}

// explainWait describes why an execution has not finished.
func explainWait(latest ExecutionStatus) string {
	counts := fmt.Sprintf("execution %s has not finished: %d ready, %d in flight, %d delayed, %d in handover",
		latest.Execution, latest.Ready, latest.InFlight, latest.Delayed, latest.InHandover)
	causes := append([]string{counts}, latest.Warnings...)
	for _, signal := range latest.Signals {
		if cause := fmt.Sprintf("it waits for the signal %q", signal.Name); !slices.Contains(causes, cause) {
			causes = append(causes, cause)
		}
	}
	return strings.Join(causes, "; ")
}
