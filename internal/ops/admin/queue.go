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
	// Missing describes the services and shards that did not reply in time. Their contents are neither listed
	// nor counted.
	Missing mesh.Missing `json:"missing,omitempty"`
	// LacksRouters is set if Missing includes router shards, which hold the state of each queue.
	LacksRouters bool `json:"-"`
}

// queueService is a service that stores messages, and the counts of wire.QueueInfo to which it contributes.
type queueService struct {
	name, subject string
	counts        []string
}

// queueServices starts with the router, which also counts the delayed and dead messages on remote brokers.
var queueServices = []queueService{
	{routerService, wire.OpQueues.Subject, []string{"ready", "in_flight", "delayed", "dead", "consumers", "in_handover", "bytes"}},
	{retryService, wire.OpDelayedQueues.Subject, []string{"delayed", "in_handover", "bytes"}},
	{dlqService, wire.OpDLQQueues.Subject, []string{"dead", "in_handover", "bytes"}},
}

// queueReplies holds the replies of one queueService.
type queueReplies struct {
	queueService

	parts   []part[wire.QueueInfo]
	missing mesh.Missing
}

// Queues returns the page of queues after q.After, with counts summed over the router, retry and dlq services. Counts
// that depend on a missing service or shard are marked as unknown. It returns UNAVAILABLE if no service replies.
func Queues(ctx context.Context, nc *nats.Conn, q wire.QueuesRequest) (page QueuePage, _ error) {
	q.Limit = pageLimit(q.Limit)
	all, err := mesh.FanOut(queueServices, func(s queueService) (queueReplies, error) {
		parts, missing, err := gatherParts(ctx, nc, s.name, s.subject, q, queuesOf)
		if isOutage(err) && len(missing) > 0 {
			err = nil
		}
		return queueReplies{s, parts, missing}, err
	})
	var parts []part[wire.QueueInfo]
	for _, r := range all {
		parts, page.Missing = append(parts, r.parts...), append(page.Missing, r.missing...)
	}
	if err != nil || len(parts) == 0 {
		return QueuePage{}, cmp.Or(err, page.Missing.Err())
	}
	page.Queues, page.More = mergeParts(parts, func(q *wire.QueueInfo) string { return q.Queue }, (*wire.QueueInfo).Add, q.Limit)
	page.LacksRouters = len(all[0].missing) > 0
	for i := range all {
		all[i].markUnknown(page.Queues)
	}
	addRemedies(page.Queues)
	return page, nil
}

// markUnknown marks the service's counts in the queues that a missing shard may hold. Only one shard of a service
// holds a queue, so the counts of a reported queue are complete.
func (r *queueReplies) markUnknown(queues []wire.QueueInfo) {
	if len(r.missing) == 0 {
		return
	}
	isReported := map[string]bool{}
	for _, p := range r.parts {
		for i := range p.items {
			isReported[p.items[i].Queue] = true
		}
	}
	for i := range queues {
		if q := &queues[i]; !isReported[q.Queue] {
			q.Unknown, q.PartialReason = appendUnique(wire.UnknownCounts(q), r.counts), cmp.Or(q.PartialReason, r.missing[0])
		}
	}
}

func queuesOf(p wire.QueuesPage) part[wire.QueueInfo] {
	return part[wire.QueueInfo]{p.Queues, p.More}
}

// AllQueues returns the queues of sources, which must not overlap, as a single page. Without sources, it returns
// every queue.
func AllQueues(ctx context.Context, nc *nats.Conn, sources []Source) (QueuePage, error) {
	all := QueuePage{Queues: []wire.QueueInfo{}}
	pages, err := mesh.FanOut(orAll(sources), func(s Source) (QueuePage, error) {
		return allPages(ctx, nc, wire.QueuesRequest{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution}, nil)
	})
	for _, page := range pages {
		all.Queues, all.Missing = append(all.Queues, page.Queues...), appendUnique(all.Missing, page.Missing)
	}
	slices.SortFunc(all.Queues, func(a, b wire.QueueInfo) int { return cmp.Compare(a.Queue, b.Queue) })
	return all, err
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
