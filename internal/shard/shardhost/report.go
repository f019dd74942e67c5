package shardhost

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const defaultQueues = 1000

// queryAll runs f on each shard, and returns the results and the names of the shards that they cover.
// It skips a shard that closes in the meantime, because the next owner reports it.
func queryAll[R any, O Owner[O]](ctx context.Context, shards []*Shard[O], f func(owner O) R) (replies []R, covered []string, _ error) {
	for _, shard := range shards {
		r, err := Query(ctx, shard, f)
		switch {
		case err == nil:
			replies, covered = append(replies, r), append(covered, shard.Name())
		case ctx.Err() != nil:
			return nil, nil, err
		}
	}
	return replies, covered, nil
}

// heldQueues returns the queues that have messages or nonzero counters in the shards whose leases this
// instance holds, and the names of those shards.
func (h *Host[O]) heldQueues(ctx context.Context, q wire.QueuesRequest) ([]wire.QueueInfo, []string, error) {
	found, covered, err := queryAll(ctx, lease.FilterHeld(ctx, h.leases, h.Owned.All()), func(owner O) []wire.QueueInfo { return queuesOf(owner, q, h.o.Fill) })
	return slices.Concat(found...), covered, err
}

func (h *Host[O]) listQueues(ctx context.Context, q wire.QueuesRequest) (wire.QueuesPage, error) {
	found, covered, err := h.heldQueues(ctx, q)
	page := PageOfQueues(found, q.Limit)
	page.Instance, page.Shards, page.Total = h.o.Instance, covered, h.Total()
	return page, err
}

// PageOfQueues sorts and merges the queues of an instance's shards, and returns the first limit of them.
func PageOfQueues(infos []wire.QueueInfo, limit int) (page wire.QueuesPage) {
	slices.SortFunc(infos, func(a, b wire.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	for _, info := range infos {
		if n := len(page.Queues); n > 0 && page.Queues[n-1].Queue == info.Queue {
			page.Queues[n-1].Add(&info)
			continue
		}
		if page.More = len(page.Queues) == cmp.Or(max(limit, 0), defaultQueues); page.More {
			break
		}
		info.Execution, info.Route, _ = scope.ParseScoped(info.Queue)
		info.Topic = scope.SubscribedTopic(info.Queue)
		page.Queues = append(page.Queues, info)
	}
	return page
}

func queuesOf[O Owner[O]](owner O, req wire.QueuesRequest, fill func(info *wire.QueueInfo, idle int64)) []wire.QueueInfo {
	if req.Queue != "" {
		q := owner.Ledger().Queue(req.Queue)
		if q == nil {
			return nil
		}
		return appendInfo(nil, owner, q, fill)
	}
	var infos []wire.QueueInfo
	for q := range owner.Ledger().Queues() {
		if MatchesRequest(q.Name, &req) {
			infos = appendInfo(infos, owner, q, fill)
		}
	}
	return infos
}

func appendInfo[O Owner[O]](infos []wire.QueueInfo, owner O, q *ledger.Queue, fill func(info *wire.QueueInfo, idle int64)) []wire.QueueInfo {
	info := wire.QueueInfo{Queue: q.Name, InHandover: owner.InHandover(q), Bytes: q.Bytes, Counters: ledger.PublicCounters(&q.Counters)}
	if q.Live == 0 && info.Counters == nil {
		return infos
	}
	fill(&info, q.Live-info.InHandover)
	return append(infos, info)
}

// MatchesRequest reports whether a queue listing request selects the queue.
func MatchesRequest(queue string, q *wire.QueuesRequest) bool {
	if queue <= q.After || !InExecution(queue, q.Execution) {
		return false
	}
	if q.Topic == "" && !q.Subscribers {
		return true
	}
	topic := scope.SubscribedTopic(queue)
	return topic != "" && (q.Topic == "" || q.Topic == topic)
}

// InExecution reports whether a queue belongs to an execution (one run of a pipeline). The
// execution "" matches every queue.
func InExecution(queue, execution string) bool {
	return execution == "" || strings.HasPrefix(queue, scope.QueuePrefix+execution+"/")
}

// totals holds sums over the open shards.
type totals struct {
	Messages, InHandover, Bytes int64
	Queues                      int
	Shards                      []string
	Counts                      Counts
	Depths                      Depths
	Overdue                     time.Duration // the maximum instead of the sum
}

// sum returns the totals of the open shards.
func (h *Host[O]) sum(ctx context.Context) (totals, error) {
	parts, covered, err := queryAll(ctx, h.Owned.All(), h.totalsOf)
	sum := totals{Shards: covered}
	for _, part := range parts {
		sum.Messages += part.Messages
		sum.InHandover += part.InHandover
		sum.Bytes += part.Bytes
		sum.Queues += part.Queues
		sum.Overdue = max(sum.Overdue, part.Overdue)
		sum.Counts.Add(&part.Counts)
		sum.Depths.Merge(part.Depths)
	}
	return sum, err
}

func (h *Host[O]) totalsOf(owner O) totals {
	t := totals{Counts: LedgerCounts(owner.Ledger())}
	t.Messages, t.Bytes = owner.Ledger().Live()
	if h.o.Overdue != nil {
		t.Overdue = h.o.Overdue(owner)
	}
	for q := range owner.Ledger().Queues() {
		t.InHandover += owner.InHandover(q)
		if q.Live > 0 {
			t.Queues++
			var info wire.QueueInfo
			h.o.Fill(&info, q.Live-owner.InHandover(q))
			t.Depths.Add(q.Name, wire.RouteDepth{Delayed: info.Delayed, Dead: info.Dead})
		}
	}
	return t
}

// reportLoad adds the backlog of the open shards to load and publishes it, so that routers can
// enforce quotas.
func reportLoad[O Owner[O]](ctx context.Context, b *Set[O], nc *nats.Conn, load wire.Load) error {
	type shard struct {
		name            string
		messages, bytes int64
		load            wire.ShardLoad
	}
	shards, _, err := queryAll(ctx, b.All(), func(owner O) shard {
		l := owner.Ledger()
		messages, bytes := l.Live()
		return shard{l.Name(), messages, bytes, wire.ShardLoad{Usage: l.Usage(time.Now().UnixNano()), Queues: l.LargestQueues(), Publishers: l.LargestPublishers()}}
	})
	if err != nil {
		return err
	}
	load.Shards = make(map[string]wire.ShardLoad, len(shards))
	for _, s := range shards {
		load.Messages += s.messages
		load.Bytes += s.bytes
		load.Shards[s.name] = s.load
	}
	body, err := json.Marshal(load)
	if err != nil {
		return err
	}
	return nc.Publish(wire.SubjectLoad, body)
}
