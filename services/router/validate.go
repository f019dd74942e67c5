package router

import (
	"context"
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Validate checks that the broker of each subscription's queue supports the requested
// options. If q.Effective is set, it returns the effective policies instead.
func (o *shardHandle) Validate(ctx context.Context, q protocol.ValidateRequest) (protocol.ValidateReply, error) {
	type result struct {
		reply protocol.ValidateReply
		err   error
	}
	a, err := queryShard(ctx, o, func(sh *shard) (a result) {
		for i := range q.Subscriptions {
			if q.Effective {
				a.reply.Effective = append(a.reply.Effective, sh.effectivePolicy(&q.Subscriptions[i]))
			} else if a.err = sh.validateSubscription(&q.Subscriptions[i], &a.reply); a.err != nil {
				break
			}
		}
		return a
	})
	if err == nil {
		err = a.err
	}
	return a.reply, err
}

func (sh *shard) validateSubscription(sub *protocol.Subscription, reply *protocol.ValidateReply) error {
	q := sh.queueOrTemporary(sub.Queue)
	r := q.remote()
	if r == nil {
		return nil
	}
	err := r.checkSubscription(sub)
	if err == nil {
		reply.Warnings = append(reply.Warnings, r.subscriptionWarnings(sub)...)
	}
	if sub.MaxPriority > 0 && q.defaults().FIFO && q.options.Merge(sub).Type == "" {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("max_priority on %s has no effect because the broker's queue_mode is fifo: set the type concurrent", sub.Queue))
	}
	return err
}

// checkSubscription returns an error if the broker does not support sub's options or queue name.
func (r *shardRemote) checkSubscription(sub *protocol.Subscription) error {
	err := broker.CheckSupport(r.Info(), broker.RequiredFeatures(sub)...)
	if err == nil {
		err = r.ValidateName(sub.Queue)
	}
	if err == nil {
		return nil
	}
	e := protocol.AsError(err)
	return protocol.Errorf(e.Code, "%s: %s", sub.Queue, e.Message)
}

// subscriptionWarnings returns warnings about the options of sub that the broker ignores or limits.
func (r *shardRemote) subscriptionWarnings(sub *protocol.Subscription) []string {
	switch limit := r.caps.MaxPriority; {
	case sub.MaxPriority > 0 && !r.caps.Priorities:
		return []string{fmt.Sprintf("max_priority %d on %s has no effect: broker %s does not support priorities", sub.MaxPriority, sub.Queue, r.Name())}
	case limit > 0 && int(sub.MaxPriority) > int(limit):
		return []string{fmt.Sprintf("max_priority %d on %s is too high: broker %s caps priorities at %d", sub.MaxPriority, sub.Queue, r.Name(), limit)}
	}
	return nil
}

// effectivePolicy returns the options that apply to sub on its queue's broker.
func (sh *shard) effectivePolicy(sub *protocol.Subscription) protocol.EffectivePolicy {
	q := sh.queueOrTemporary(sub.Queue)
	p := resolvePolicy(q.options.Newer(sub.QueueOptions).Merge(sub), q.defaults())
	e := protocol.EffectivePolicy{Concurrency: sub.Concurrency, MaxRetries: p.maxRetries, BackoffMs: p.backoffMs, BackoffType: p.BackoffType}
	if sub.ConcurrencyDefault {
		e.Concurrency = q.defaults().Concurrency
	}
	if p.fifo {
		e.Type = protocol.TypeFIFO
	}
	r := q.remote()
	if r == nil {
		return e
	}
	e.Broker, e.Warnings = sh.placement.NameOf(r.ID), r.subscriptionWarnings(sub)
	inherited := *sub
	inherited.Type = e.Type
	if err := r.checkSubscription(&inherited); err != nil {
		e.Unsupported = protocol.AsError(err).Message
	}
	if !r.caps.Retries {
		e.MaxRetries = 1
	}
	switch r.caps.Delay {
	case driver.DelayFixed:
		e.BackoffMs, e.BackoffType = q.defaults().RetryDelay.Milliseconds(), protocol.BackoffFixed
	case driver.DelayNone:
		e.BackoffMs, e.BackoffType = 0, ""
	case driver.DelayExact, driver.DelayMesh: // the requested backoff applies
	}
	return e
}

// queueOrTemporary returns the named queue, or a temporary one that is not added to the shard.
func (sh *shard) queueOrTemporary(name string) *queue {
	if q := sh.queues[name]; q != nil {
		return q
	}
	return newQueue(name, sh)
}

// checkPublishSupport returns an error if p needs a feature that the queue's broker lacks.
func (q *queue) checkPublishSupport(p *publication) error {
	r := q.remote()
	if r == nil {
		return nil
	}
	return checkPublishSupport(r, p)
}

func checkPublishSupport(r *shardRemote, p *publication) error {
	var features []broker.Feature
	if p.Route.Topic == "" {
		features = append(features, broker.FeatureQueue)
	}
	if p.Due > 0 {
		features = append(features, broker.FeatureScheduling)
	}
	if p.Dedup != "" {
		features = append(features, broker.FeatureDedup)
	}
	return broker.CheckSupport(r.Info(), features...)
}
