package queue

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Policy holds options with the defaults of the queue's broker applied. A delivery uses the retry options of its
// subscription's policy, or the queue's if the subscription is no longer known.
type Policy struct {
	protocol.QueueOptions
	FIFO bool

	hasBackoffMs bool          // BackoffMs is not a default
	retryPeriod  time.Duration // if not 0, retries end this long after a message's first failure
}

// defaultPolicy is the policy of a queue without subscriptions. Policies are shared, so they are
// replaced and never modified.
var defaultPolicy = ResolvePolicy(protocol.QueueOptions{}, builtin.Defaults)

// ResolvePolicy returns the policy for the options o that subscribers have set. Unset options come
// from d, the defaults of the queue's broker.
func ResolvePolicy(o protocol.QueueOptions, d driver.Defaults) Policy {
	if o.Type == "" && d.FIFO {
		o.Type, o.Serial = protocol.TypeFIFO, protocol.Some(o.GroupField == "")
	}
	hasBackoffMs := o.BackoffMs != 0
	o.MaxRetries, o.BackoffMs = cmp.Or(o.MaxRetries, d.MaxRetries), cmp.Or(o.BackoffMs, protocol.DefaultBackoffMs)
	return Policy{QueueOptions: o, FIFO: o.Type == protocol.TypeFIFO, hasBackoffMs: hasBackoffMs}
}

// LimitsConcurrency reports whether the option queue_concurrency, group_concurrency or run_concurrency is set.
func (p Policy) LimitsConcurrency() bool {
	return p.QueueConcurrency > 0 || p.GroupConcurrency > 0 || p.RunConcurrency > 0
}

// maxInFlight returns the lower of queue_concurrency and run_concurrency, or 0 if neither is set. A queue_concurrency that
// all executions share also limits each of them.
func (p Policy) maxInFlight() int {
	return min(cmp.Or(p.QueueConcurrency, p.RunConcurrency), cmp.Or(p.RunConcurrency, p.QueueConcurrency))
}

// AdjustedForBroker returns p with the default backoff of q's broker, if that is a fixed delay. The delay replaces an
// unset backoff_ms, and stays constant unless another backoff option is set.
func (p Policy) AdjustedForBroker(q *Queue) Policy {
	isSet := p.hasBackoffMs && (q.Jobs == nil || p.BackoffMs != protocol.DefaultBackoffMs) // a definition stores its defaults
	if isSet || q.Capabilities().Delay != driver.DelayFixed {
		return p
	}
	p.BackoffMs = q.Defaults().RetryDelay.Milliseconds()
	if p.BackoffType == "" && p.BackoffMaxMs == 0 && cmp.Or(p.BackoffJitter, protocol.JitterNone) == protocol.JitterNone {
		p.BackoffType = protocol.BackoffFixed
	}
	return p
}

// Defaults returns the values of options that no subscriber has set. If the queue has moved away
// from a broker whose queues are FIFO by default, FIFO stays the default until the messages on that
// broker have been consumed.
func (q *Queue) Defaults() driver.Defaults {
	d := q.BrokerDefaults()
	d.FIFO = d.FIFO || q.inheritsFIFO
	return d
}

// BrokerDefaults returns the defaults of the queue's current broker.
func (q *Queue) BrokerDefaults() driver.Defaults {
	if q.table == nil {
		return builtin.Defaults
	}
	return q.table.Stores.Defaults(q.store)
}

// RefreshDefaults recomputes the options that subscribers left unset, for the queue and its
// consumers, and reports whether it did so. It skips job queues and queues without consumers.
func (q *Queue) RefreshDefaults() bool {
	if q.Jobs != nil || len(q.Consumers) == 0 {
		return false
	}
	for _, c := range q.Consumers {
		c.applyDefaults()
	}
	q.ApplyOptions()
	return true
}

// DropInheritedFIFO makes the queue unordered if it was FIFO only by the default of its previous
// broker, and the messages on that broker have been consumed.
func (q *Queue) DropInheritedFIFO() {
	if q.Policy.FIFO && q.Options.Type == "" && !q.Defaults().FIFO && q.RefreshDefaults() {
		if !q.Policy.FIFO {
			q.table.Log.Warn("queue is no longer FIFO because its new broker has no queue_mode fifo; set the type fifo to keep its order", "queue", q.Name)
		}
		q.table.MarkDispatchable(q)
	}
}

// ApplyOptions derives the queue's policy from its options and its current broker.
func (q *Queue) ApplyOptions() { q.setPolicy(ResolvePolicy(q.Options.QueueOptions, q.Defaults())) }

// setPolicy applies p to the queue and regroups its messages if the ordering changed.
func (q *Queue) setPolicy(p Policy) {
	p = q.table.Drains.retainOrder(q, p)
	q.requeueDeferred(p == *q.Policy)
	renumbered := q.Policy.Serial.Value != p.Serial.Value && q.Policy != &defaultPolicy // the first options can arrive after the blocks are restored
	if !p.FIFO || p.OnDeadLetter != protocol.DeadLetterBlock || renumbered {
		q.table.Blocks.RemoveAll(q.Name)
	}
	if q.IsFIFO() && (!p.FIFO || renumbered) {
		q.disableGroups()
	}
	q.Policy = q.table.policies.get(p)
	q.wantsBackpressure = q.Backpressure(p.QueueOptions).Value
	q.backlogChanged()
	q.table.updateLimiter(q)
	q.table.Remote.RefreshSegments(q) // a FIFO queue may have to wait for messages on a previous broker
	if p.FIFO {
		p.MaxPriority = 0
	}
	if p.FIFO && !q.IsFIFO() {
		q.enableGroups()
	}
	q.ready.SetMaxPriority(p.MaxPriority)
	for _, c := range q.Consumers {
		c.warnIfLimited()
	}
}

// optionsKeyPrefix, followed by a queue name, is the key under which the shard stores the queue's
// options in its ledger (its durable log). Subscriptions carry the options too, but after a
// failover the remaining ones may have only older versions, or there may be none.
const optionsKeyPrefix = "options/"

// noOptions is shared by all queues on which no subscriber has set an option.
var noOptions wire.StoredOptions

// HasOptions reports whether a subscriber has set an option of the queue.
func (q *Queue) HasOptions() bool { return q.OwnOptions() != &noOptions }

// adoptOptions replaces and persists the queue's options if o is newer.
func (tb *Table) adoptOptions(q *Queue, o wire.StoredOptions) {
	if !o.UpdatedAt.After(q.OwnOptions().UpdatedAt) {
		return
	}
	q.setOwnOptions(&o)
	tb.persistOptions(q)
}

// SetOptions applies the options that an operator has set for a queue, or for a route in all executions, unless the
// shard has newer ones.
func (tb *Table) SetOptions(name string, o wire.StoredOptions) {
	if route, ok := scope.RouteOfAllExecutions(name); ok {
		tb.Routes.adoptOptions(route, o)
		tb.Routes.applyToRoute(route, nil)
		return
	}
	q := tb.GetOrCreate(name)
	tb.adoptOptions(q, o)
	tb.Routes.ServeNewQueues()
	tb.Routes.apply(q, "", nil)
}

// TimeoutMs returns the time limit of a delivery from q under the policy p.
func (q *Queue) TimeoutMs(p Policy) int64 {
	if p.TimeoutMs == 0 && q.Topic() != "" && q.Kind() != scope.KindListener {
		p.TimeoutMs = q.table.Settings.Current().Observers.ActivationTimeoutMs
	}
	return cmp.Or(p.TimeoutMs, protocol.DefaultTimeoutMs)
}

// KeepsResults reports whether the queue has the option result_ttl_ms.
func (q *Queue) KeepsResults() bool { return q.Policy.ResultTTLMs > 0 }

// SetMayGetFinal records whether a close can still add a final stage to the queue's execution.
func (q *Queue) SetMayGetFinal(may bool) { q.mayGetFinal = may }

// Membership is like stores.Set.Membership for the purpose of e's result. The messages of an open execution belong to no
// join, because it may never be closed. Only those of stages keep their results for a final stage.
func (q *Queue) Membership(e *broker.Entry) message.Membership {
	m := q.table.Stores.Membership(e)
	if q.mayGetFinal && !m.NeedsResult() && q.table.Stages.Declares(q.Name) {
		m.Join = message.OutermostJoin
	}
	return m
}

// atConcurrencyLimit reports whether the queue's own deliveries use up its queue_concurrency or run_concurrency.
func (q *Queue) atConcurrencyLimit() bool {
	limit := q.Policy.maxInFlight()
	return limit > 0 && q.InFlight() >= limit
}

// ClearOptions drops the options of a queue that is being deleted.
func (tb *Table) ClearOptions(q *Queue) {
	if q.HasOptions() {
		q.Options = &noOptions
		delete(tb.Routes.ownOptions, q)
		tb.persistOptions(q)
	}
}

func (tb *Table) persistOptions(q *Queue) {
	if q.Kind() == scope.KindListener { // a non-durable queue has one subscriber, which always carries the current options
		return
	}
	var own *wire.StoredOptions
	if q.HasOptions() {
		own = q.OwnOptions()
	}
	if err := stores.PutJSON(tb.Ledger, optionsKeyPrefix+q.Name, own, nil); err != nil {
		tb.Log.Error("failed to persist queue options", "queue", q.Name, "error", err)
	}
}

// RestoreOptions loads the persisted options and returns their queues. The caller applies the
// options after it has replayed the queues' messages.
func (tb *Table) RestoreOptions() []*Queue {
	tb.Stages.restore()
	tb.Routes.restoreOptions()
	var restored []*Queue
	for name, value := range stores.WithPrefix(tb.Ledger, optionsKeyPrefix) {
		var o wire.StoredOptions
		if err := json.Unmarshal(value, &o); err != nil {
			tb.Log.Error("failed to read queue options", "queue", name, "error", err)
			continue
		}
		q, p := tb.GetOrCreate(name), defaultPolicy
		q.setOwnOptions(&o)
		resolved := tb.Drains.retainOrder(q, ResolvePolicy(q.Options.QueueOptions, q.Defaults()))
		p.Serial, p.GroupField, p.DelayMs = resolved.Serial, resolved.GroupField, resolved.DelayMs // setPolicy would unblock groups if Serial appeared to change
		q.Policy = &p
		restored = append(restored, q)
	}
	return restored
}

// RestoreGroup takes the message group of a redriven message from its queue's configured payload field,
// unless meta has a group. A dead letter has none if it came from a remote broker.
func (tb *Table) RestoreGroup(m *broker.Message, meta *broker.Meta) {
	if meta.Generation == 0 || meta.Group != 0 {
		return
	}
	if q := tb.Lookup(meta.Queue); q != nil && q.Policy.GroupField != "" {
		meta.Group = message.GroupHash(tb.document.Input(m.Body).Member(q.Policy.GroupField))
	}
}

// ApplyArrivalOptions applies q's options to a message received from a remote broker. It takes the
// message group from the configured payload field, and postpones a first delivery by the configured
// initial delay.
func (tb *Table) ApplyArrivalOptions(q *Queue, e *broker.Entry, m *broker.Message) {
	if field := q.Policy.GroupField; field != "" {
		e.Group = cmp.Or(message.GroupHash(tb.document.Input(m.Body).Member(field)), e.Group)
	}
	if q.Policy.DelayMs.Value == 0 || e.Attempt > 1 || e.Generation > 0 || !IsScheduled(e) {
		return
	}
	e.Due = max(e.Due, q.nextInitialDue(m.PublishedAt))
}
