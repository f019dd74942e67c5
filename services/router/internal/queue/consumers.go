package queue

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// ConsumerListener receives the changes to the consumers of the queues.
type ConsumerListener interface {
	// OnConsumerAttached is called after a consumer is added to a queue or updated.
	OnConsumerAttached(q *Queue)
	// OnConsumerDetached is called after a consumer is removed from a queue.
	OnConsumerDetached(q *Queue)
}

// Consumers holds a shard's consumers, one for each subscription of a worker to a queue. It also
// times their backoffs, which pause deliveries to a consumer that was unreachable or requeued a
// delivery.
type Consumers struct {
	Clock    *clock.Tick
	Queues   *Table
	Listener ConsumerListener

	byWorker   map[*workers.Worker]map[string]*Consumer // by subscription id
	backingOff []*Consumer
}

// Sync replaces w's consumers in the shard with those in subs. frames is the worker's subject for
// batched deliveries, or empty if it accepts none.
func (cs *Consumers) Sync(w *workers.Worker, frames string, subs []wire.Subscription) {
	previous := cs.byWorker[w]
	now := make(map[string]*Consumer, len(subs))
	for _, sub := range subs {
		c := previous[sub.ID]
		if c == nil || c.Queue != sub.Queue {
			c = newConsumer(cs.Queues.GetOrCreate(sub.Queue), w, sub)
		} else {
			c.update(sub)
			c.ResetBackoff()
		}
		c.FrameSubject = frames
		now[sub.ID] = c
		cs.Queues.adoptOptions(c.Source, sub.Stored)
		// The first consumer declares the queue on its broker, which may not allow later changes. By then the
		// queue must have both its own options and those of its route.
		cs.Queues.Routes.ServeNewQueues()
		c.Source.attach(c)
		cs.Queues.Remote.UpdateDemand(c.Source)
		cs.Listener.OnConsumerAttached(c.Source)
		cs.Queues.MarkDispatchable(c.Source)
	}
	for id, c := range previous {
		if now[id] != c {
			c.Source.detach(c)
			cs.Queues.Routes.replaceConsumer(c.Source)
			cs.Queues.Remote.UpdateDemand(c.Source)
			cs.Listener.OnConsumerDetached(c.Source)
		}
	}
	if len(now) == 0 {
		delete(cs.byWorker, w)
		return
	}
	if cs.byWorker == nil {
		cs.byWorker = make(map[*workers.Worker]map[string]*Consumer)
	}
	cs.byWorker[w] = now
}

// ApplySettings is called after a configuration change. It recomputes the timeout, concurrency,
// retry limit and ordering wherever subscribers left them at their defaults. Deliveries that are
// already in flight are not affected.
func (cs *Consumers) ApplySettings() {
	for _, q := range cs.Queues.All() {
		if q.RefreshDefaults() {
			cs.Queues.Remote.UpdateDemand(q)
			cs.Queues.MarkDispatchable(q)
		}
	}
}

// ConsumerOf returns w's consumer of q. It returns a placeholder that receives no further
// deliveries if w has unsubscribed, or if q is a job queue, in which w has a separate consumer for
// each function.
func (cs *Consumers) ConsumerOf(w *workers.Worker, q *Queue) *Consumer {
	sub := wire.Subscription{Worker: w.ID, Queue: q.Name}
	if q.Jobs != nil {
		sub = q.Jobs.subscription(w, "", "", 0)
	}
	for _, c := range q.Consumers {
		if c.Worker == w && q.Jobs == nil {
			return c
		}
	}
	c := newConsumer(q, w, sub)
	c.Removed = true
	return c
}

// ConsumesEphemeral reports whether w consumes from a broker that stores no messages, such as Redis
// pub/sub.
func (cs *Consumers) ConsumesEphemeral(w *workers.Worker) bool {
	for _, c := range cs.byWorker[w] {
		if c.Source.IsEphemeral() {
			return true
		}
	}
	return false
}

// BackOff starts a backoff for c and schedules a wakeup for its end.
func (cs *Consumers) BackOff(c *Consumer) {
	if cs.Clock.Now >= c.probationUntil {
		cs.backingOff = append(cs.backingOff, c)
	}
	c.backOff(cs.Clock.Now)
}

// Tick retries delivery on the queues of consumers that are backing off, and stops tracking the
// consumers whose backoff and probation have ended. It also frees the parts of users' windows that
// Consumer.Waste has occupied, and dispatches the queues whose wakeupTimer is due.
func (cs *Consumers) Tick() {
	cs.Queues.releaseWaste()
	for timers := &cs.Queues.wakeupTimers; len(*timers) > 0 && (*timers)[0].at <= cs.Clock.Now; {
		cs.Queues.MarkDispatchable(timers.RemoveFirst().queue)
	}
	cs.backingOff = slices.DeleteFunc(cs.backingOff, func(c *Consumer) bool {
		cs.Queues.MarkDispatchable(c.Source)
		return cs.nextBackoffChange(c) <= cs.Clock.Now
	})
}

// NextDeadline returns when Tick must run next: when a backoff or probation ends, or a part of a
// window becomes free. Probation is a short period after a backoff in which a consumer is limited to
// one delivery.
func (cs *Consumers) NextDeadline() int64 {
	next := clock.Never
	if len(cs.Queues.wasting) > 0 {
		next = cs.Queues.wasting[0].wastedUntil
	}
	if timers := cs.Queues.wakeupTimers; len(timers) > 0 {
		next = min(next, timers[0].at)
	}
	for _, c := range cs.backingOff {
		next = min(next, cs.nextBackoffChange(c))
	}
	return next
}

// nextBackoffChange returns when c's backoff ends or, after that, when its probation ends.
func (cs *Consumers) nextBackoffChange(c *Consumer) int64 {
	if cs.Clock.Now < c.backoffUntil {
		return c.backoffUntil
	}
	return c.probationUntil
}
