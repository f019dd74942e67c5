package shardhost

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/shard/tombstone"
	"github.com/waybill-mq/waybill/internal/wire"
)

// listExecutions sums the message counts of the held shards' queues by execution (one run of a pipeline).
func (h *Host[O]) listExecutions(ctx context.Context, q wire.ExecutionsRequest) (wire.ExecutionCountsPage, error) {
	found, covered, err := h.heldQueues(ctx, wire.QueuesRequest{})
	page := ByExecution(found, q)
	page.Instance, page.Shards, page.Total = h.o.Instance, covered, h.Total()
	return page, err
}

// ByExecution sums queues by execution and skips the queues that belong to none. A queue that spans
// several shards counts as one queue.
func ByExecution(queues []wire.QueueInfo, q wire.ExecutionsRequest) wire.ExecutionCountsPage {
	slices.SortFunc(queues, func(a, b wire.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	sums := map[string]*wire.ExecutionCounts{}
	last := ""
	for i := range queues {
		info := &queues[i]
		execution := tombstone.ExecutionOf(info.Queue)
		if execution == "" || execution <= q.After {
			continue
		}
		sum := sums[execution]
		if sum == nil {
			sum = &wire.ExecutionCounts{Execution: execution}
			sums[execution] = sum
		}
		if info.Queue != last {
			sum.Queues++
			last = info.Queue
		}
		sum.Ready += info.Ready
		sum.InFlight += info.InFlight
		sum.Delayed += info.Delayed
		sum.Dead += info.Dead
		sum.PartialReason = cmp.Or(sum.PartialReason, info.PartialReason)
		sum.InHandover += info.InHandover
		sum.Bytes += info.Bytes
		sum.Consumers += int64(info.Consumers)
	}
	return page(sums, q.Limit)
}

func page(sums map[string]*wire.ExecutionCounts, limit int) wire.ExecutionCountsPage {
	p := wire.ExecutionCountsPage{Executions: make([]wire.ExecutionCounts, 0, len(sums))}
	for _, sum := range sums {
		p.Executions = append(p.Executions, *sum)
	}
	slices.SortFunc(p.Executions, func(a, b wire.ExecutionCounts) int { return strings.Compare(a.Execution, b.Execution) })
	if limit <= 0 {
		limit = defaultQueues
	}
	if len(p.Executions) > limit {
		p.Executions, p.More = p.Executions[:limit:limit], true
	}
	return p
}

// Closer is a shard Owner that tracks closed executions, which accept no more messages.
type Closer[O any] interface {
	Owner[O]
	// Tombstones returns the shard's set of closed executions.
	Tombstones() *tombstone.Set
}

// CloseExecutionRequest returns the request with which the registry service notifies a shard that
// an execution was closed, purged, deleted or reopened.
func CloseExecutionRequest[O Closer[O]]() Request[O, wire.CloseRequest, wire.CloseReply] {
	return Request[O, wire.CloseRequest, wire.CloseReply]{
		Verb: wire.VerbClose,
		Handle: func(ctx context.Context, shard *Shard[O], q wire.CloseRequest) (wire.CloseReply, error) {
			return AwaitResult(ctx, shard, func(owner O, reply func(wire.CloseReply, error)) {
				if err := owner.Tombstones().Apply(q, func(r wire.CloseReply) { reply(r, nil) }); err != nil {
					reply(wire.CloseReply{}, err)
				}
			})
		},
	}
}
