package router

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// builtinDefaults apply to queues on the builtin broker.
var builtinDefaults = driver.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency}

// defaults returns the values of options that no subscriber has set. After a migration, the
// previous broker's FIFO default applies until its backlog has drained.
func (q *queue) defaults() driver.Defaults {
	d := q.brokerDefaults()
	d.FIFO = d.FIFO || q.segments.hasFIFOBacklog()
	return d
}

// dropInheritedFIFO makes the queue concurrent once a previous broker's FIFO default no longer applies.
func (q *queue) dropInheritedFIFO() {
	if q.policy.fifo && q.options.Type == "" && !q.defaults().FIFO && q.refreshDefaults() {
		q.shard.markDispatchable(q)
	}
}

// brokerDefaults returns the defaults of the queue's current broker.
func (q *queue) brokerDefaults() driver.Defaults {
	if r := q.remote(); r != nil {
		return r.Info().Defaults
	}
	return builtinDefaults
}

// adjustedForBroker returns p with the broker's retry delay if q's broker supports only a fixed
// delay.
func (p policy) adjustedForBroker(q *queue) policy {
	if r := q.remote(); r != nil && r.Capabilities().Delay == driver.DelayFixed {
		p.backoffMs, p.BackoffType = q.defaults().RetryDelay.Milliseconds(), protocol.BackoffFixed
	}
	return p
}

// remote returns the remote broker that receives the queue's publishes, or nil for builtin.
func (q *queue) remote() *shardRemote {
	if q.shard == nil {
		return nil
	}
	return q.shard.remoteForStore(q.store)
}

// hasPriorities reports whether q is a remote queue with priorities. It also checks the broker's
// queue, because the subscriber that requested priorities may not be registered.
func (q *queue) hasPriorities() bool {
	if !q.isRemote() {
		return false
	}
	r := q.remote()
	return q.policy.maxPriority > 0 || r != nil && r.store.MaxPriority(q.name) > 0
}

// applyPriorityField sets the priority of a publish that has none from a field of its payload. It
// does so only if a target queue has priorities and its broker is configured with a priority field.
func (sh *shard) applyPriorityField(p *publication, queues ...*queue) {
	for _, q := range queues {
		if p.Message.Priority > 0 {
			return
		}
		if q.jobs != nil || !q.hasPriorities() {
			continue
		}
		if field := q.defaults().PriorityField; field != "" {
			p.Message.Priority = publish.ParsePriority(sh.document.Input(p.Message.Body).Member(field))
		}
	}
}
