package router

import (
	"context"
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// grant says whether the brokers that have, or would have, the queues of
// subscriptions can do what these ask for.
func (o *openShard) grant(ctx context.Context, q protocol.GrantRequest) (protocol.Granted, error) {
	type answer struct {
		granted protocol.Granted
		err     error
	}
	a, err := ask(ctx, o, func(l *shard) (a answer) {
		for i := range q.Subscriptions {
			if q.Effective {
				a.granted.Effective = append(a.granted.Effective, l.effective(&q.Subscriptions[i]))
			} else if a.err = l.grant(&q.Subscriptions[i], &a.granted); a.err != nil {
				break
			}
		}
		return a
	})
	if err == nil {
		err = a.err
	}
	return a.granted, err
}

func (l *shard) grant(sub *protocol.Subscription, granted *protocol.Granted) error {
	q := l.placeOf(sub.Queue)
	r := q.remote()
	if r == nil {
		return nil
	}
	err := r.refusal(sub)
	if err == nil {
		granted.Warnings = append(granted.Warnings, r.warnings(sub)...)
	}
	if sub.MaxPriority > 0 && q.defaults().FIFO && q.options.Merge(sub).Type == "" {
		granted.Warnings = append(granted.Warnings, fmt.Sprintf("max_priority on %s has no effect because the broker's queue_mode is fifo: set the type concurrent", sub.Queue))
	}
	return err
}

// refusal is that of a subscription which asks for what the broker cannot do; nil: it
// can.
func (r *remote) refusal(sub *protocol.Subscription) error {
	err := broker.Refusal(r, broker.WishesOf(sub)...)
	if n, names := r.Remote.(broker.Naming); names && err == nil {
		err = n.CheckName(sub.Queue)
	}
	if err == nil {
		return nil
	}
	e := protocol.AsError(err)
	return protocol.Errorf(e.Code, "%s: %s", sub.Queue, e.Message)
}

// warnings are for what has no effect there.
func (r *remote) warnings(sub *protocol.Subscription) []string {
	switch most := r.can.MaxPriority; {
	case sub.MaxPriority > 0 && !r.can.Priorities:
		return []string{fmt.Sprintf("max_priority %d on %s has no effect: the broker %s has no priorities", sub.MaxPriority, sub.Queue, r.Name())}
	case most > 0 && int(sub.MaxPriority) > int(most):
		return []string{fmt.Sprintf("max_priority %d on %s: the broker %s has priorities up to %d, and takes higher ones for that", sub.MaxPriority, sub.Queue, r.Name(), most)}
	}
	return nil
}

// effective is what holds of a subscription where its queue is.
func (l *shard) effective(sub *protocol.Subscription) protocol.Effective {
	q := l.placeOf(sub.Queue)
	p := resolvePolicy(q.options.Newer(sub.QueueOptions).Merge(sub), q.defaults())
	e := protocol.Effective{Concurrency: sub.Concurrency, MaxRetries: p.maxRetries, BackoffMs: p.backoffMs, BackoffType: p.BackoffType}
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
	e.Broker, e.Warnings = l.placed.nameOf(r.id), r.warnings(sub)
	inherited := *sub
	inherited.Type = e.Type
	if err := r.refusal(&inherited); err != nil {
		e.Unmet = protocol.AsError(err).Message
	}
	if !r.can.Retries {
		e.MaxRetries = 1
	}
	switch r.can.Delay {
	case broker.DelayFixed:
		e.BackoffMs, e.BackoffType = q.defaults().RetryDelay.Milliseconds(), protocol.BackoffFixed
	case broker.DelayNone:
		e.BackoffMs, e.BackoffType = 0, ""
	case broker.DelayExact, broker.DelayMesh: // as asked for
	}
	return e
}

// placeOf is the queue of that name, or what it would be.
func (l *shard) placeOf(name string) *queue {
	if q := l.queues[name]; q != nil {
		return q
	}
	return newQueue(name, l)
}

// grants refuses a publish that asks for what the queue's broker cannot do.
func (q *queue) grants(p *publication) error {
	r := q.remote()
	if r == nil {
		return nil
	}
	return grants(r, p)
}

func grants(r *remote, p *publication) error {
	var asked []broker.Wish
	if p.route.topic == "" {
		asked = append(asked, broker.WishQueue)
	}
	if p.due > 0 {
		asked = append(asked, broker.WishLater)
	}
	if p.dedup != "" {
		asked = append(asked, broker.WishOnce)
	}
	return broker.Refusal(r, asked...)
}
