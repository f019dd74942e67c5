package inspect

import (
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Validate checks that the broker of each subscription's queue supports the requested options. If
// r.Effective is set, it returns the effective policies instead.
func (in *Inspector) Validate(r wire.ValidateRequest) (reply wire.ValidateReply, err error) {
	for i := 0; i < len(r.Subscriptions) && err == nil; i++ {
		if r.Effective {
			reply.Effective = append(reply.Effective, in.effectivePolicy(&r.Subscriptions[i]))
		} else {
			err = in.validateSubscription(&r.Subscriptions[i], &reply)
		}
	}
	return reply, err
}

// validateSubscription returns an error if the broker of sub's queue does not support sub. It adds
// warnings about ignored options to reply.
func (in *Inspector) validateSubscription(sub *wire.Subscription, reply *wire.ValidateReply) error {
	if route, ok := scope.RouteOfAllExecutions(sub.Queue); ok && sub.MaxPriority > 0 {
		reply.Warnings = append(reply.Warnings, in.routePriorityWarnings(route, sub)...)
	}
	q := in.Queues.GetOrTemporary(sub.Queue)
	r := q.Remote()
	if r == nil {
		return nil
	}
	err := checkSubscription(r, sub)
	if err == nil {
		reply.Warnings = append(reply.Warnings, subscriptionWarnings(r, sub)...)
	}
	if sub.MaxPriority > 0 && q.Defaults().FIFO && q.Options.Merge(sub.QueueOptions).Type == "" {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("max_priority on %s has no effect because the broker's queue_mode is fifo: set the type concurrent", sub.Queue))
	}
	if err != nil {
		return err
	}
	return in.checkLatePriorities(r, q, sub, reply)
}

const priorityRemedy = "to create a queue with priorities, start a subscriber with max_priority before the first publish"

// lacksPriorities returns the max_priority with which q exists on r, and reports whether sub requests a higher one
// that would apply under the options o.
func lacksPriorities(r *stores.Remote, q *queue.Queue, o protocol.QueueOptions, sub *wire.Subscription) (limit uint8, lacks bool) {
	limit, declared := r.Store.MaxPriority(q.Name)
	return limit, sub.MaxPriority > limit && declared && r.Caps.Priorities && !queue.ResolvePolicy(o, q.Defaults()).FIFO
}

// routePriorityWarnings is like checkLatePriorities for the shard's queues of a route in all executions. It never
// refuses sub, because the backlog of one execution would lock the worker out of all of them. The warnings name no
// queue, so that the registry can merge those of all shards.
func (in *Inspector) routePriorityWarnings(route string, sub *wire.Subscription) (warnings []string) {
	for _, r := range in.Stores.Remotes {
		for name := range r.Store.Queues() {
			if queue.RouteOf(name) != route {
				continue
			}
			q, o := in.Queues.GetOrTemporary(name), in.Queues.Routes.Options(name).Merge(sub.QueueOptions)
			o = o.Merge(q.OwnOptions().QueueOptions)
			limit, late := lacksPriorities(r, q, o, sub)
			if !late || q.Remote() != r || o.MaxPriority != sub.MaxPriority {
				continue
			}
			if r.Info().ImmutableQueues || limit == 0 && q.Policy.MaxPriority == 0 && in.remoteBacklog(r, name) > queue.RemotePrefetch {
				warnings = append(warnings, fmt.Sprintf("max_priority %d on %s applies only among the next %d messages in some executions: broker %s already has their queues with a lower max_priority or none; %s",
					sub.MaxPriority, sub.Queue, queue.RemotePrefetch, r.ID, priorityRemedy))
				break
			}
		}
	}
	return warnings
}

// checkLatePriorities handles a subscription that requests priorities for a queue that the broker
// already has without them. The router can sort only the messages that it has prefetched, so enabling
// priorities behind a longer backlog is refused. Once they are enabled, further subscribers are
// accepted, or a backlog would lock out the workers that must drain it.
func (in *Inspector) checkLatePriorities(r *stores.Remote, q *queue.Queue, sub *wire.Subscription, reply *wire.ValidateReply) error {
	limit, late := lacksPriorities(r, q, q.Options.Merge(sub.QueueOptions), sub)
	if !late {
		return nil
	}
	if backlog := in.remoteBacklog(r, sub.Queue); limit == 0 && q.Policy.MaxPriority == 0 && backlog > queue.RemotePrefetch {
		return protocol.Errorf(protocol.CodeUnsupported, "%s: cannot enable max_priority: broker %s has stored %d messages without priorities, and only the next %d can be reordered; drain the queue without max_priority first, or run `waybill mesh reconcile --accept-loss --queue %s` if the messages were deleted on the broker; %s",
			sub.Queue, r.ID, backlog, queue.RemotePrefetch, sub.Queue, priorityRemedy)
	}
	if r.Info().ImmutableQueues {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("max_priority %d on %s applies only among the next %d messages: broker %s created the queue with max_priority %d and cannot change it; %s",
			sub.MaxPriority, sub.Queue, queue.RemotePrefetch, r.ID, limit, priorityRemedy))
	}
	return nil
}

// remoteBacklog estimates the number of a queue's ready messages without querying the broker. The
// counters are current but omit external messages, and the polled depth is a few seconds old.
// Messages that were deleted on the broker count until an operator accepts their loss.
func (in *Inspector) remoteBacklog(r *stores.Remote, name string) int64 {
	counters, polled := in.Queues.Counters(name), in.DepthCache.Get(r.ID, name)
	counted := ledger.TotalIn(counters) - ledger.TotalOut(counters) - polled.Delayed - polled.Dead
	if at := in.Ledger.Queue(name); at != nil {
		counted -= at.Live // stored in the mesh
	}
	return max(counted, polled.Ready)
}

// checkSubscription returns an error if the broker does not support sub's options or queue name.
func checkSubscription(r *stores.Remote, sub *wire.Subscription) error {
	err := broker.CheckSupport(r.Info(), broker.RequiredFeatures(sub)...)
	if err == nil {
		name := sub.Queue
		if route, ok := scope.RouteOfAllExecutions(name); ok {
			name = scope.ScopedName("x", route) // any valid execution id
		}
		err = r.ValidateName(name)
	}
	if err == nil {
		return nil
	}
	e := protocol.AsError(err)
	return protocol.Errorf(e.Code, "%s: %s", sub.Queue, e.Message)
}

// subscriptionWarnings returns warnings about the options of sub that the broker ignores or limits.
func subscriptionWarnings(r *stores.Remote, sub *wire.Subscription) (warnings []string) {
	if broker.IgnoresBackoffType(r.Caps, sub) {
		warnings = append(warnings, fmt.Sprintf("backoff_type %s on %s has no effect: broker %s does not support custom retry delays; omit it, or use a broker that does (see `waybill broker capabilities`)",
			sub.BackoffType, sub.Queue, r.ID))
	}
	switch limit := r.Caps.MaxPriority; {
	case sub.MaxPriority > 0 && !r.Caps.Priorities:
		warnings = append(warnings, fmt.Sprintf("max_priority %d on %s has no effect: broker %s does not support priorities", sub.MaxPriority, sub.Queue, r.ID))
	case limit > 0 && int(sub.MaxPriority) > int(limit):
		warnings = append(warnings, fmt.Sprintf("max_priority %d on %s is too high: broker %s caps priorities at %d", sub.MaxPriority, sub.Queue, r.ID, limit))
	}
	return warnings
}

// effectivePolicy returns the options that apply to sub on its queue's broker.
func (in *Inspector) effectivePolicy(sub *wire.Subscription) wire.EffectivePolicy {
	q := in.Queues.GetOrTemporary(sub.Queue)
	own := q.OwnOptions().Newer(sub.Stored)
	if q.Jobs != nil && q.Jobs.Definition != nil {
		own.QueueOptions = *q.Jobs.Definition
	}
	p := q.SubscriberPolicy(in.Queues.WithRouteOptions(q.Name, &own).QueueOptions, sub).AdjustedForBroker(q)
	e := wire.EffectivePolicy{Concurrency: sub.Concurrency, QueueOptions: p.QueueOptions}
	e.TimeoutMs, e.Backpressure = q.TimeoutMs(p), q.Backpressure(p.QueueOptions)
	if sub.ConcurrencyDefault {
		e.Concurrency = q.Defaults().Concurrency
	}
	if !p.FIFO {
		e.Type = ""
	}
	r := q.Remote()
	if r == nil {
		return e
	}
	e.Broker, e.Warnings = in.Stores.Placement.NameOf(r.ID), subscriptionWarnings(r, sub)
	inherited := *sub
	inherited.Type = e.Type
	if err := checkSubscription(r, &inherited); err != nil {
		e.Unsupported = protocol.AsError(err).Message
	}
	if !r.Caps.Retries {
		e.MaxRetries = 1
	}
	if !r.Caps.Delay.IsArbitrary() {
		e.BackoffMs, e.BackoffType, e.BackoffMaxMs, e.BackoffJitter = 0, "", 0, ""
	}
	return e
}

// CheckNames returns an error if the queue-to-broker mapping p moves a subscriber's queue to a
// broker that cannot represent its name.
func (in *Inspector) CheckNames(p *brokerpool.Placement) error {
	for name, q := range in.Queues.All() {
		id := p.Routing.BrokerForQueue(name)
		if !in.Bindings.IsBound(q) && len(q.Consumers) == 0 || id == in.Stores.Placement.Routing.BrokerForQueue(name) {
			continue
		}
		i := slices.IndexFunc(p.Connected, func(r *brokerpool.Broker) bool { return r.ID == id })
		if i < 0 || stores.RequiresBuiltin(q.Kind(), new(p.Connected[i].Info().Capabilities)) {
			continue
		}
		if err := p.Connected[i].ValidateName(name); err != nil {
			e := protocol.AsError(err)
			return protocol.Errorf(e.Code, "cannot move %s to the broker that the configuration assigns to it: %s: keep the queue on its current broker, or remove it first", name, e.Message)
		}
	}
	return nil
}
