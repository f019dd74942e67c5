package admin

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// ExecutionInfo holds the state and message counts of an execution (one run of a pipeline, with its
// own queues).
type ExecutionInfo struct {
	wire.ExecutionCounts

	State wire.ExecutionState `json:"state"`
	Until time.Time           `json:"until,omitzero"` // for a deleted execution, when its ID becomes reusable
}

// ExecutionPage is a page of executions sorted by ID.
type ExecutionPage struct {
	Executions []ExecutionInfo `json:"executions"`
	More       bool            `json:"more,omitempty"`
	Missing    mesh.Missing    `json:"missing,omitempty"` // shards that did not reply
}

// Executions returns the page of executions after q.After, including closed ones, with counts
// summed over all services. It returns UNAVAILABLE if a service does not reply.
func Executions(ctx context.Context, nc *nats.Conn, q wire.ExecutionsRequest) (ExecutionPage, error) {
	q.Limit = pageLimit(q.Limit)
	parts, missing, err := fetchAll(ctx, []source[ExecutionInfo]{
		gatherSource(nc, routerService, wire.OpRouterExecutions.Subject, q, executionCountsPart),
		gatherSource(nc, retryService, wire.OpRetryExecutions.Subject, q, executionCountsPart),
		gatherSource(nc, dlqService, wire.OpDLQExecutions.Subject, q, executionCountsPart),
		func(ctx context.Context) ([]part[ExecutionInfo], mesh.Missing, error) {
			parts, err := closedPart(ctx, nc, q)
			return parts, nil, err
		},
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
	for q := (wire.ExecutionsRequest{}); ; {
		page, err := Executions(ctx, nc, q)
		if err != nil {
			return all, err
		}
		all.Missing = appendUnique(all.Missing, page.Missing)
		all.Executions = append(all.Executions, page.Executions...)
		if !page.More || len(page.Executions) == 0 {
			return all, nil
		}
		q.After = all.Executions[len(all.Executions)-1].Execution
	}
}

// ExecutionExists reports whether the execution has a queue or is recorded as closed.
func ExecutionExists(ctx context.Context, nc *nats.Conn, id string) (bool, error) {
	page, err := Executions(ctx, nc, wire.ExecutionsRequest{After: cursorBefore(id), Limit: 1})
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

// closedPart requests the closed executions from the registry, as one input to a merged page. They
// have a state but no message counts.
func closedPart(ctx context.Context, nc *nats.Conn, q wire.ExecutionsRequest) ([]part[ExecutionInfo], error) {
	page, err := mesh.Call(ctx, nc, wire.OpExecutions, q)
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

func executionCountsPart(page wire.ExecutionCountsPage) part[ExecutionInfo] {
	p := part[ExecutionInfo]{more: page.More}
	for _, c := range page.Executions {
		p.items = append(p.items, ExecutionInfo{ExecutionCounts: c, State: wire.ExecutionOpen})
	}
	return p
}

func addExecution(sum, e *ExecutionInfo) {
	if e.State != wire.ExecutionOpen {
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

// RouterExecutions returns the executions on the first page after q.After of each router. It
// needs no other service, and returns UNAVAILABLE with a partial result. An execution appears once
// per router that stores it.
func RouterExecutions(ctx context.Context, nc *nats.Conn, q wire.ExecutionsRequest) ([]wire.ExecutionCounts, error) {
	pages, missing, err := mesh.Gather(ctx, nc, wire.OpRouterExecutions.Subject, q, mesh.AllShards[wire.ExecutionCountsPage](routerService, statsTimeout))
	var all []wire.ExecutionCounts
	for i := range pages {
		all = append(all, pages[i].Executions...)
	}
	return all, cmp.Or(err, missing.Err())
}
