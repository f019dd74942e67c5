package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// ExecutionPage is a page of executions.
type ExecutionPage struct {
	Executions []protocol.ExecutionStatus `json:"executions"`
	More       bool                       `json:"more,omitempty"`
	Next       string                     `json:"next,omitempty"`    // the After of the next page, if More is set
	Missing    mesh.Missing               `json:"missing,omitempty"` // shards that did not reply
}

// Executions returns a page of executions. It returns UNAVAILABLE if no router replies.
func Executions(ctx context.Context, nc *nats.Conn, q wire.ExecutionsRequest) (ExecutionPage, error) {
	if s := q.State; s != "" && s != protocol.ExecutionOpen && s != protocol.ExecutionRunning && !s.HasEnded() {
		return ExecutionPage{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid execution state %.64q: must be open, running, succeeded, failed or cancelled", s)
	}
	q.Limit = pageLimit(q.Limit)
	parts, missing, err := gatherParts(ctx, nc, routerService, wire.OpExecutions.Subject, q, func(p wire.ExecutionsPage) part[protocol.ExecutionStatus] {
		return part[protocol.ExecutionStatus]{p.Executions, p.More}
	})
	page := ExecutionPage{Missing: missing}
	key := func(e *protocol.ExecutionStatus) string { return q.SortKey(e.Execution, e.StartedAt) }
	page.Executions, page.More = mergeParts(parts, key, func(_, _ *protocol.ExecutionStatus) {}, q.Limit) // a shard that moves can be reported twice
	if page.More {
		page.Next = key(&page.Executions[len(page.Executions)-1])
	}
	return page, err
}

// AllExecutions is like Executions, but returns all pages as one.
func AllExecutions(ctx context.Context, nc *nats.Conn, q wire.ExecutionsRequest) (ExecutionPage, error) {
	all, isByID := ExecutionPage{Executions: []protocol.ExecutionStatus{}}, !q.Newest && q.After == ""
	if isByID { // executions that started together are stored together, so this order reads each batch once
		q.Newest = true
		defer func() {
			slices.SortFunc(all.Executions, func(a, b protocol.ExecutionStatus) int { return strings.Compare(a.Execution, b.Execution) })
		}()
	}
	for {
		page, err := Executions(ctx, nc, q)
		all.Missing = appendUnique(all.Missing, page.Missing)
		all.Executions = append(all.Executions, page.Executions...)
		if q.After = page.Next; err != nil || !page.More {
			return all, err
		}
	}
}

// Prune permanently deletes finished executions and kept results.
func Prune(ctx context.Context, nc *nats.Conn, q wire.PruneRequest) (wire.PruneReply, error) {
	return mesh.Call(ctx, nc, wire.OpPrune, q)
}

// ExecutionStatus sends a request to clientwire.SubjectExecutionStatus.
func ExecutionStatus(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionStatusRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(ctx, nc, clientwire.SubjectExecutionStatus, id, q, q.WaitMs == 0)
}

// CloseExecution sends a request to clientwire.SubjectExecutionClose.
func CloseExecution(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionCloseRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(ctx, nc, clientwire.SubjectExecutionClose, id, q, q.WaitMs == 0)
}

// CancelExecution sends a request to clientwire.SubjectExecutionCancel.
func CancelExecution(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionCancelRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(ctx, nc, clientwire.SubjectExecutionCancel, id, q, true)
}

// StartExecution sends a request to clientwire.SubjectExecutionStart.
func StartExecution(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionStartRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(ctx, nc, clientwire.SubjectExecutionStart, id, q, true)
}

// SendSignal sends a request to clientwire.SubjectExecutionSignal.
func SendSignal(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionSignalRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(mesh.WithRequestID(ctx), nc, clientwire.SubjectExecutionSignal, id, q, true)
}

// SkipItems sends a request to clientwire.SubjectExecutionSkip. It never repeats it, because more items may have failed.
func SkipItems(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionSkipRequest) (protocol.ExecutionStatus, error) {
	return requestExecution(ctx, nc, clientwire.SubjectExecutionSkip, id, q, false)
}

func requestExecution(ctx context.Context, nc *nats.Conn, prefix, id string, q any, isPrompt bool) (protocol.ExecutionStatus, error) {
	if err := scope.CheckExecution(id); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	if !isPrompt { // a query would take the wait for a lost request, and send it again
		return mesh.Request[protocol.ExecutionStatus](ctx, nc, prefix+id, q)
	}
	return mesh.Query[protocol.ExecutionStatus](ctx, nc, prefix+id, q)
}

// ExecutionExists reports whether the execution has started and its summary has not expired.
func ExecutionExists(ctx context.Context, nc *nats.Conn, id string) (bool, error) {
	_, err := ExecutionStatus(ctx, nc, id, clientwire.ExecutionStatusRequest{})
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return false, nil
	}
	return err == nil, err
}
