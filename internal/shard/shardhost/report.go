package shardhost

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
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

// listQueues returns a page of the queues that have messages or nonzero counters in the shards whose leases this
// instance holds.
func (h *Host[O]) listQueues(ctx context.Context, q wire.QueuesRequest) (wire.QueuesPage, error) {
	found, covered, err := queryAll(ctx, lease.FilterHeld(ctx, h.leases, h.Owned.All()), func(owner O) []wire.QueueInfo {
		return queuesOf(owner, ShardRequest(q), h.o.Fill)
	})
	page := PageOfQueues(slices.Concat(found...), q.Limit)
	page.Instance, page.Shards, page.Total = h.o.Instance, covered, h.Total()
	return page, err
}

// ShardRequest returns the request that each shard answers for the page q. Its limit includes one queue beyond the
// page, which shows whether another page follows.
func ShardRequest(q wire.QueuesRequest) wire.QueuesRequest {
	q.Limit = pageSize(q.Limit) + 1
	return q
}

func pageSize(limit int) int { return cmp.Or(max(limit, 0), defaultQueues) }

// QueueSelection selects the queues of a shard for a listing. It holds at most twice the request's limit, so that a
// page costs little in a shard with very many queues.
type QueueSelection struct {
	// Request selects the queues. If its limit is not positive, all of them are selected.
	Request wire.QueuesRequest

	names []string
	last  string // Request.Limit queues up to this name have been added; empty until then
}

// Wants reports whether the queue matches the request and can still be among the first. It does not apply the
// request's Paused and Stalled.
func (s *QueueSelection) Wants(queue string) bool {
	if !s.Request.Applications.HasQueue(queue) {
		return false
	}
	if s.Request.Queue != "" {
		return queue == s.Request.Queue
	}
	return (s.last == "" || queue < s.last) && matchesRequest(queue, &s.Request)
}

// Add adds a queue for which Wants has returned true. A repetition has no effect.
func (s *QueueSelection) Add(queue string) {
	s.names = append(s.names, queue)
	if limit := s.Request.Limit; limit > 0 && len(s.names)/2 >= limit && len(s.Names()) == limit {
		s.last = s.names[limit-1]
	}
}

// Names returns the first Request.Limit of the added queues, in name order.
func (s *QueueSelection) Names() []string {
	slices.Sort(s.names)
	s.names = slices.Compact(s.names)
	if limit := s.Request.Limit; limit > 0 && len(s.names) > limit {
		s.names = s.names[:limit]
	}
	return s.names
}

// PageOfQueues sorts and merges the queues of an instance's shards, and returns the first limit of them.
func PageOfQueues(infos []wire.QueueInfo, limit int) (page wire.QueuesPage) {
	slices.SortFunc(infos, func(a, b wire.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	for _, info := range infos {
		if n := len(page.Queues); n > 0 && page.Queues[n-1].Queue == info.Queue {
			page.Queues[n-1].Add(&info)
			continue
		}
		if page.More = len(page.Queues) == pageSize(limit); page.More {
			break
		}
		info.Execution, info.Route, _ = scope.ParseScoped(info.Queue)
		info.Topic = scope.SubscribedTopic(info.Queue)
		page.Queues = append(page.Queues, info)
	}
	return page
}

func queuesOf[O Owner[O]](owner O, req wire.QueuesRequest, fill func(info *wire.QueueInfo, idle int64)) []wire.QueueInfo {
	selection := QueueSelection{Request: req}
	for q := range QueuesInScope(owner.Ledger(), req.Queue, req.Execution) {
		if selection.Wants(q.Name) && (q.Live > 0 || ledger.PublicCounters(q.Counters.All()) != nil) {
			selection.Add(q.Name)
		}
	}
	names := selection.Names()
	infos := make([]wire.QueueInfo, 0, len(names))
	for _, name := range names {
		q := owner.Ledger().Queue(name)
		info := wire.QueueInfo{Queue: name, InHandover: owner.InHandover(q), Bytes: q.Bytes, Counters: ledger.PublicCounters(q.Counters.All())}
		fill(&info, q.Live-info.InHandover)
		infos = append(infos, info)
	}
	return infos
}

// matchesRequest reports whether a queue listing request selects the queue.
func matchesRequest(queue string, q *wire.QueuesRequest) bool {
	if queue <= q.After || !InExecution(queue, q.Execution) {
		return false
	}
	if q.Route != "" && (!strings.HasPrefix(queue, scope.QueuePrefix) || !strings.HasSuffix(queue, "/"+q.Route)) {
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
	loads, names, err := queryAll(ctx, b.All(), func(owner O) wire.ShardLoad {
		l := owner.Ledger()
		now := meshtime.Now().UnixNano()
		return wire.ShardLoad{Usage: l.Usage(now), Queues: l.LargestQueues(), Publishers: l.LargestAccounts(now)}
	})
	if err != nil {
		return err
	}
	load.Shards = make(map[string]wire.ShardLoad, len(loads))
	for i, name := range names {
		load.Shards[name] = loads[i]
	}
	body, err := json.Marshal(load)
	if err != nil {
		return err
	}
	return nc.Publish(wire.SubjectLoad, body)
}
