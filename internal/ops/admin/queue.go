package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// QueuePage is a page of queues and their message counts, sorted by name.
type QueuePage struct {
	Queues []wire.QueueInfo `json:"queues"`
	More   bool             `json:"more,omitempty"`
	// Missing describes the shards that did not reply in time. Their contents are neither listed
	// nor counted.
	Missing mesh.Missing `json:"missing,omitempty"`
}

// Queues returns the page of queues after q.After, with counts summed over the router, retry and
// dlq services. It returns UNAVAILABLE if a service does not reply.
func Queues(ctx context.Context, nc *nats.Conn, q wire.QueuesRequest) (QueuePage, error) {
	q.Limit = pageLimit(q.Limit)
	parts, missing, err := fetchAll(ctx, []source[wire.QueueInfo]{
		gatherSource(nc, routerService, wire.OpQueues.Subject, q, queuesOf),
		gatherSource(nc, retryService, wire.OpDelayedQueues.Subject, q, queuesOf),
		gatherSource(nc, dlqService, wire.OpDLQQueues.Subject, q, queuesOf),
	})
	if err != nil {
		return QueuePage{}, err
	}
	page := QueuePage{Missing: missing}
	page.Queues, page.More = mergeParts(parts, func(q *wire.QueueInfo) string { return q.Queue }, (*wire.QueueInfo).Add, q.Limit)
	addRemedies(page.Queues)
	return page, nil
}

func queuesOf(p wire.QueuesPage) part[wire.QueueInfo] {
	return part[wire.QueueInfo]{p.Queues, p.More}
}

// AllQueues returns the queues of sources, which must not overlap, as a single page. Without sources, it returns
// every queue.
func AllQueues(ctx context.Context, nc *nats.Conn, sources []Source) (QueuePage, error) {
	all := QueuePage{Queues: []wire.QueueInfo{}}
	for _, s := range orAll(sources) {
		page, err := allPages(ctx, nc, wire.QueuesRequest{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution}, nil)
		if err != nil {
			return all, err
		}
		all.Queues, all.Missing = append(all.Queues, page.Queues...), appendUnique(all.Missing, page.Missing)
	}
	slices.SortFunc(all.Queues, func(a, b wire.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	return all, nil
}

// SubscriberQueues returns the queues of all topic subscribers. It returns UNAVAILABLE if any shard is
// missing.
func SubscriberQueues(ctx context.Context, nc *nats.Conn) ([]wire.QueueInfo, error) {
	return completeQueues(ctx, nc, wire.QueuesRequest{Subscribers: true}, nil)
}

// RouteQueues returns the queues of a route in all executions. It returns UNAVAILABLE if any shard is missing.
func RouteQueues(ctx context.Context, nc *nats.Conn, route string) ([]wire.QueueInfo, error) {
	return completeQueues(ctx, nc, wire.QueuesRequest{Route: route}, nil)
}

// allPages returns all queues that match q. If wanted is not nil, it stops at the first queue for
// which wanted returns false.
func allPages(ctx context.Context, nc *nats.Conn, q wire.QueuesRequest, wanted func(*wire.QueueInfo) bool) (QueuePage, error) {
	all := QueuePage{Queues: []wire.QueueInfo{}}
	for {
		page, err := Queues(ctx, nc, q)
		if err != nil {
			return all, err
		}
		all.Missing = appendUnique(all.Missing, page.Missing)
		for i := range page.Queues {
			if wanted != nil && !wanted(&page.Queues[i]) {
				return all, nil
			}
			all.Queues = append(all.Queues, page.Queues[i])
		}
		if !page.More || len(page.Queues) == 0 {
			return all, nil
		}
		q.After = all.Queues[len(all.Queues)-1].Queue
	}
}

// completeQueues is like allPages, but returns UNAVAILABLE if any shard is missing.
func completeQueues(ctx context.Context, nc *nats.Conn, q wire.QueuesRequest, wanted func(*wire.QueueInfo) bool) ([]wire.QueueInfo, error) {
	page, err := allPages(ctx, nc, q, wanted)
	return page.Queues, cmp.Or(err, page.Missing.Err())
}
