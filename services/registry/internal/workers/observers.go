package workers

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// ListObservers lists observers (durable topic subscribers) and consumer groups with their message
// counts, their current subscriptions (members) and the worker that owns each observer id.
func (d *Directory) ListObservers(ctx context.Context, q wire.ObserversRequest) (wire.ObserversPage, error) {
	page := wire.ObserversPage{Observers: []wire.ObserverInfo{}}
	limit, err := kv.PageSize(q.Limit)
	if err != nil {
		return page, err
	}
	if q.Queue != "" {
		if _, err := parseObserverQueue(q.Queue); err != nil {
			return page, err
		}
	}
	if q.Topic != "" {
		if q.Topic, err = scope.Topic(q.Topic); err != nil {
			return page, err
		}
	}
	queues, err := admin.Queues(ctx, d.nc, wire.QueuesRequest{
		Queue: q.Queue, Topic: q.Topic, Subscribers: true, After: q.After, Limit: min(limit, maxObserversPage),
	})
	if err != nil || queues.LacksRouters { // without its router, an observer would appear to be an orphan
		return page, cmp.Or(err, queues.Missing.Err())
	}
	if queues.More && len(queues.Queues) > 0 {
		page.Next = queues.Queues[len(queues.Queues)-1].Queue
	}
	if _, err := d.synced(ctx); err != nil {
		return page, err
	}
	weight := 0
	for i := range queues.Queues {
		info, ok := d.observer(&queues.Queues[i])
		if !ok || q.Orphans && len(info.Members) > 0 {
			continue
		}
		if weight += 1 + len(info.Members); weight > kv.MaxPageItems && len(page.Observers) > 0 {
			page.Next = page.Observers[len(page.Observers)-1].Queue
			break
		}
		page.Observers = append(page.Observers, info)
	}
	if err := d.addEffectiveToMembers(ctx, page.Observers); err != nil {
		return page, err
	}
	return page, d.ids.addOwners(ctx, page.Observers)
}

// ObserversOf returns the queues of the observers whose ids have the prefix of a user. It fails if a router shard does not reply.
func (d *Directory) ObserversOf(ctx context.Context, user string) (names []string, _ error) {
	queues, err := admin.SubscriberQueues(ctx, d.nc)
	for i := range queues {
		if info, ok := d.observer(&queues[i]); ok && strings.HasPrefix(info.ObserverID, user+":") {
			names = append(names, info.Queue)
		}
	}
	return names, err
}

// addEffectiveToMembers adds to every member subscription the options that actually apply on its
// broker.
func (d *Directory) addEffectiveToMembers(ctx context.Context, observers []wire.ObserverInfo) error {
	var members []*wire.SubscriptionInfo
	for i := range observers {
		for k := range observers[i].Members {
			members = append(members, &observers[i].Members[k])
		}
	}
	return d.addEffective(ctx, members)
}

// maxObserversPage limits a page of observers, so that it fits into one NATS message.
const maxObserversPage = 256

// parseObserverQueue parses a queue name. It returns INVALID_ARGS unless the queue belongs to an
// observer or group.
func parseObserverQueue(queue string) (scope.Name, error) {
	n, ok := scope.ParseSubscriber(queue)
	if !ok || n.Kind == scope.KindListener {
		return n, protocol.Errorf(protocol.CodeInvalidArgs, "invalid observer queue %.300q: must be TOPIC::observer:ID or TOPIC::@GROUP", queue)
	}
	return n, nil
}

// observer describes the queue of an observer or group. It reports false for any other kind of
// queue, and for a queue of which only counters or dead letters remain.
func (d *Directory) observer(queue *wire.QueueInfo) (info wire.ObserverInfo, ok bool) {
	n, err := parseObserverQueue(queue.Queue)
	if err != nil {
		return info, false
	}
	info = wire.ObserverInfo{QueueInfo: *queue, Members: d.cache.members(queue.Queue)}
	if n.Kind == scope.KindGroup {
		info.Group = n.Member
	} else {
		info.ObserverID = n.Member
	}
	info.State = stateOf(&info)
	held := queue.Ready + queue.InFlight + queue.Delayed + queue.InHandover
	hasConsumers := len(info.Members) > 0 || queue.Consumers > 0
	return info, hasConsumers || queue.Receiving || !queue.DetachedAt.IsZero() || held > 0 || slices.Contains(wire.UnknownCounts(queue), "ready")
}

func stateOf(info *wire.ObserverInfo) wire.ObserverState {
	switch {
	case slices.ContainsFunc(info.Members, func(m wire.SubscriptionInfo) bool { return !m.Draining }):
		return wire.ObserverActive
	case len(info.Members) > 0:
		return wire.ObserverNotActive
	case info.Receiving && (info.DetachedAt.IsZero() || !info.RetainedUntil.IsZero() || !info.RetentionDefault):
		return wire.ObserverRetained
	default:
		return wire.ObserverOrphan
	}
}
