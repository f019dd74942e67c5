package admin

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ExecutionInfo holds the state and message counts of an execution.
type ExecutionInfo struct {
	protocol.ExecutionCounts

	State protocol.ExecutionState `json:"state"`
	Until time.Time               `json:"until,omitzero"` // for a deleted execution, when its ID becomes reusable
}

// ExecutionPage is a page of executions sorted by ID.
type ExecutionPage struct {
	Executions []ExecutionInfo `json:"executions"`
	More       bool            `json:"more,omitempty"`
	Missing    Missing         `json:"missing,omitempty"` // shards that did not reply
}

// Executions returns the page of executions after q.After, including closed ones, with counts
// summed over all services. It returns UNAVAILABLE if a service does not reply.
func Executions(ctx context.Context, nc *nats.Conn, q protocol.ExecutionsRequest) (ExecutionPage, error) {
	q.Limit = pageLimit(q.Limit)
	parts, missing, err := fetchAll(ctx, []source[ExecutionInfo]{
		gatherSource(nc, "router", protocol.SubjectRouterExecutions, q, executionCountsPart),
		gatherSource(nc, "retry", protocol.SubjectRetryExecutions, q, executionCountsPart),
		gatherSource(nc, "dlq", protocol.SubjectDLQExecutions, q, executionCountsPart),
		{"registry", func(ctx context.Context) ([]part[ExecutionInfo], error) { return closedExecutions(ctx, nc, q) }},
	})
	if err != nil {
		return ExecutionPage{}, err
	}
	page := ExecutionPage{Missing: missing}
	page.Executions, page.More = mergeParts(parts, func(e *ExecutionInfo) string { return e.Execution }, addExecution, q.Limit)
	return page, nil
}

// AllExecutions returns all executions as a single page.
func AllExecutions(ctx context.Context, nc *nats.Conn) (ExecutionPage, error) {
	all := ExecutionPage{Executions: []ExecutionInfo{}}
	for q := (protocol.ExecutionsRequest{}); ; {
		page, err := Executions(ctx, nc, q)
		if err != nil {
			return all, err
		}
		all.Missing = all.Missing.merge(page.Missing)
		all.Executions = append(all.Executions, page.Executions...)
		if !page.More || len(page.Executions) == 0 {
			return all, nil
		}
		q.After = all.Executions[len(all.Executions)-1].Execution
	}
}

// ExecutionExists reports whether the execution has a queue or is recorded as closed.
func ExecutionExists(ctx context.Context, nc *nats.Conn, id string) (bool, error) {
	page, err := Executions(ctx, nc, protocol.ExecutionsRequest{After: cursorBefore(id), Limit: 1})
	known := len(page.Executions) > 0 && page.Executions[0].Execution == id
	if !known && err == nil {
		err = page.Missing.Err()
	}
	return known, err
}

// cursorBefore returns a string that sorts before id and after every smaller ID.
func cursorBefore(id string) string {
	last := len(id) - 1
	return id[:last] + string(id[last]-1) + "\x7f"
}

// closedExecutions requests the executions that are not open from the registry. The result has no
// counts.
func closedExecutions(ctx context.Context, nc *nats.Conn, q protocol.ExecutionsRequest) ([]part[ExecutionInfo], error) {
	page, err := mesh.Request[protocol.ExecutionsPage](ctx, nc, protocol.SubjectExecutions, q)
	if err != nil {
		return nil, err
	}
	p := part[ExecutionInfo]{more: page.More}
	for _, e := range page.Executions {
		one := ExecutionInfo{State: e.State, Until: e.Until}
		one.Execution = e.Execution
		p.items = append(p.items, one)
	}
	return []part[ExecutionInfo]{p}, nil
}

func executionCountsPart(page protocol.ExecutionCountsPage) part[ExecutionInfo] {
	p := part[ExecutionInfo]{more: page.More, share: page.ShardCoverage}
	for _, c := range page.Executions {
		p.items = append(p.items, ExecutionInfo{ExecutionCounts: c, State: protocol.ExecutionOpen})
	}
	return p
}

func addExecution(sum, e *ExecutionInfo) {
	if e.State != protocol.ExecutionOpen {
		sum.State, sum.Until = e.State, e.Until
	}
	sum.Queues = max(sum.Queues, e.Queues)
	sum.Ready += e.Ready
	sum.InFlight += e.InFlight
	sum.Delayed += e.Delayed
	sum.Dead += e.Dead
	sum.PartialReason = cmp.Or(sum.PartialReason, e.PartialReason)
	sum.InHandover += e.InHandover
	sum.Bytes += e.Bytes
	sum.Consumers += e.Consumers
}
