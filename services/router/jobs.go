package router

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// jobState is the additional state of a named queue: its definition and one functionQueue per
// function. A job whose function has no worker with capacity is deferred to that functionQueue, so
// jobs for other functions can pass it. Jobs for a function without workers stay there until a
// worker registers.
type jobState struct {
	name       string
	definition *protocol.QueueDefinition // nil if not received yet or removed
	byFunction map[protocol.FunctionSpec]*functionQueue
	active     []*functionQueue // those with both jobs and consumers
}

// functionQueue holds a named queue's deferred jobs and consumers for one function.
type functionQueue struct {
	priorityQueue
	function     protocol.FunctionSpec
	consumers    []*consumer
	nextConsumer int   // round-robin position
	lookups      int64 // times a worker was needed and none was registered
}

// maxDeferredJobs limits the jobs of a queue that are deferred because their workers are at
// capacity. At the limit, the whole queue waits. Jobs for functions without workers do not count.
const maxDeferredJobs = 1024

// functionOf returns the function that a job names.
func functionOf(m *broker.Message) protocol.FunctionSpec {
	return protocol.FunctionSpec{
		Namespace: cmp.Or(headerOf(m, protocol.HeaderNamespace), protocol.DefaultNamespace),
		ID:        headerOf(m, protocol.HeaderFunction),
	}
}

// rejectNonJob dead-letters a message without a function, which an external producer wrote directly
// to a named queue.
func (sh *shard) rejectNonJob(e *broker.Entry) {
	meta := sh.storeOf(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonRejected, "the message has no function in the header "+protocol.HeaderFunction+": enqueue a job instead, or discard the message"
	meta.LastFailure, meta.FirstFailure, meta.Due = sh.wall, sh.wall, 0
	sh.deadLetter(e, meta)
	e.OwnerState = stateSettled
}

func headerOf(m *broker.Message, name string) string {
	if v := m.Headers[name]; len(v) > 0 {
		return v[0]
	}
	return ""
}

// applyDefinition applies a named queue's definition. If config is nil, the queue keeps its jobs
// but delivers none until it is defined again.
func (sh *shard) applyDefinition(name string, config *protocol.QueueDefinition) {
	queue := scope.JobsQueue(name)
	if config == nil && sh.queues[queue] == nil {
		return
	}
	q := sh.getOrCreateQueue(queue)
	q.jobs.definition = config
	if config == nil {
		q.jobs.removeIdleFunctions(q)
		return
	}
	q.setPolicy(q.jobs.policy())
	for _, c := range q.consumers {
		served := protocol.DeclaredFunction{FunctionSpec: c.functionQueue.function, Concurrency: c.requestedConcurrency}
		c.update(q.jobs.subscription(c.worker, c.Subscription.ID, c.Deliver, &served))
	}
	q.updateDemand()
	sh.markDispatchable(q)
}

// removeIdleFunctions removes the function queues that have no jobs, and their consumers.
func (j *jobState) removeIdleFunctions(q *queue) {
	for f, fq := range j.byFunction {
		if fq.size > 0 {
			continue
		}
		for _, c := range fq.consumers {
			q.detach(c)
		}
		delete(j.byFunction, f)
	}
}

// policy returns the policy that the queue's definition specifies.
func (j *jobState) policy() policy {
	d := j.definition
	p := policy{maxRetries: d.MaxRetries, backoffMs: d.BackoffMs, onDeadLetter: d.OnDeadLetter, maxPriority: uint8(d.MaxPriority)}
	p.fifo = d.Type == protocol.TypeFIFO
	return p
}

// subscription builds the subscription through which w receives the queue's jobs for f. f is nil
// for a placeholder consumer.
func (j *jobState) subscription(w *workers.Worker, id, deliver string, f *protocol.DeclaredFunction) protocol.Subscription {
	d := j.definition
	if d == nil {
		d = &placeholderDefinition
	}
	sub := protocol.Subscription{
		ID: id, Worker: w.ID, Queue: scope.JobsQueue(j.name), Deliver: deliver,
		Concurrency: d.Concurrency, MaxRetries: d.MaxRetries, BackoffMs: d.BackoffMs, TimeoutMs: d.TimeoutMs,
		OnDeadLetter: d.OnDeadLetter, MaxPriority: uint8(d.MaxPriority),
	}
	if d.Type == protocol.TypeFIFO {
		sub.Type = protocol.TypeFIFO
	}
	if f != nil && f.Concurrency > 0 {
		sub.Concurrency = min(sub.Concurrency, f.Concurrency)
	}
	return sub
}

// placeholderDefinition is used until a queue's definition arrives.
var placeholderDefinition = protocol.DefaultQueueDefinition()

// functionQueueFor returns the queue for f, creating it for the first job.
func (q *queue) functionQueueFor(f protocol.FunctionSpec) *functionQueue {
	fq := q.jobs.byFunction[f]
	if fq == nil {
		fq = &functionQueue{function: f}
		q.jobs.byFunction[f] = fq
		q.shard.addAllJobWorkers(q, fq)
	}
	return fq
}

// pickConsumer returns the next consumer with capacity in round-robin order, or nil.
func (fq *functionQueue) pickConsumer(now int64) *consumer {
	for range fq.consumers {
		if fq.nextConsumer >= len(fq.consumers) {
			fq.nextConsumer = 0
		}
		c := fq.consumers[fq.nextConsumer]
		fq.nextConsumer++
		if c.hasCapacity(now) {
			return c
		}
	}
	return nil
}

// deliverJob implements deliverNext for a named queue. It delivers nothing during recovery, because
// the previous owner's deliveries may already use the queue's whole concurrency.
func (sh *shard) deliverJob(q *queue) bool {
	j := q.jobs
	if j.definition == nil || q.inFlight >= j.definition.Concurrency || q.recovering.get().size > 0 {
		return false
	}
	first := q.ready.peek()
	if fq, c := j.nextDeferred(sh.now); fq != nil && !hasHigherPriority(first, fq.peek(), &q.ready) {
		return sh.deliverDeferredJob(q, fq, c)
	}
	if first == nil || j.deferredCount() >= maxDeferredJobs || len(sh.workersByFunction) == 0 && sh.storeOf(first).Message(first) == nil {
		return false // without any job worker, bodies are not loaded
	}
	m := sh.cachedMessage(q, first)
	if m == nil {
		return false
	}
	fq := q.functionQueueFor(sh.env.jobNamespace.Key(functionOf(m)))
	c := fq.pickConsumer(sh.now)
	sh.popReady(q, first)
	if c != nil && fq.size == 0 {
		sh.deliver(first, c, m)
		return true
	}
	first.OwnerState = nil // the body is loaded again before delivery
	q.deferJob(fq, first)
	if len(fq.consumers) == 0 {
		sh.unservedJobs.add(sh, first)
	}
	return true
}

// hasHigherPriority reports whether a is non-nil and has a higher priority than b in pq.
func hasHigherPriority(a, b *broker.Entry, pq *priorityQueue) bool {
	return a != nil && min(a.Priority, pq.maxPriority) > min(b.Priority, pq.maxPriority)
}

// deliverDeferredJob delivers the first job of fq to c.
func (sh *shard) deliverDeferredJob(q *queue, fq *functionQueue, c *consumer) bool {
	e := fq.peek()
	m := sh.cachedMessage(q, e)
	if m == nil {
		return false
	}
	fq.pop()
	q.jobs.updateActive(fq)
	sh.refillPrefetch(q, e)
	sh.deliver(e, c, m)
	return true
}

// nextDeferred returns the function queue whose first job is next in delivery order among those
// with an available consumer, and that consumer.
func (j *jobState) nextDeferred(now int64) (found *functionQueue, c *consumer) {
	for _, fq := range j.active {
		if found != nil && !deliversBefore(fq.peek(), found.peek(), fq.maxPriority) {
			continue
		}
		if candidate := fq.pickConsumer(now); candidate != nil {
			found, c = fq, candidate
		}
	}
	return found, c
}

// deliversBefore orders entries by descending priority, then by key.
func deliversBefore(a, b *broker.Entry, maxPriority uint8) bool {
	if p, q := min(a.Priority, maxPriority), min(b.Priority, maxPriority); p != q {
		return p > q
	}
	return a.Key < b.Key
}

// deferredCount returns the number of jobs that are deferred because their workers are at capacity.
func (j *jobState) deferredCount() (size int) {
	for _, fq := range j.active {
		size += fq.size
	}
	return size
}

// deferJob adds a job to its function queue.
func (q *queue) deferJob(fq *functionQueue, e *broker.Entry) {
	if fq.size == 0 {
		fq.priorityQueue = priorityQueue{maxPriority: q.ready.maxPriority}
		if len(fq.consumers) == 0 {
			fq.lookups++
		}
	}
	fq.push(e)
	q.jobs.updateActive(fq)
}

// updateActive updates j.active after the jobs or consumers of fq have changed.
func (j *jobState) updateActive(fq *functionQueue) {
	i := slices.Index(j.active, fq)
	switch active := fq.size > 0 && len(fq.consumers) > 0; {
	case active && i < 0:
		j.active = append(j.active, fq)
	case !active && i >= 0:
		j.active = slices.Delete(j.active, i, i+1)
	}
}

// remove removes a deferred job and reports whether it was found.
func (j *jobState) remove(e *broker.Entry) bool {
	for _, fq := range j.byFunction {
		if fq.size > 0 && fq.remove(e) {
			j.updateActive(fq)
			return true
		}
	}
	return false
}

// requeueAll moves all deferred jobs back to ready.
func (j *jobState) requeueAll(ready *priorityQueue) {
	for _, fq := range j.byFunction {
		for e := fq.pop(); e != nil; e = fq.pop() {
			ready.push(e)
		}
		j.updateActive(fq)
	}
}

// scanUpcoming calls f for the deferred jobs that have an available consumer, in approximate order.
// It stops and returns false when f does.
func (j *jobState) scanUpcoming(now int64, f func(*broker.Entry) bool) bool {
	for _, fq := range j.active {
		hasCapacity := func(c *consumer) bool { return c.hasCapacity(now) }
		if slices.ContainsFunc(fq.consumers, hasCapacity) && !fq.scan(f) {
			return false
		}
	}
	return true
}

// maxUnservedListed limits the unserved functions that are listed per queue.
const maxUnservedListed = 100

// unserved returns the functions that have jobs but no worker, by descending number of jobs.
func (j *jobState) unserved() []protocol.UnservedFunction {
	var all []protocol.UnservedFunction
	for f, fq := range j.byFunction {
		if fq.size > 0 && len(fq.consumers) == 0 {
			all = append(all, protocol.UnservedFunction{FunctionSpec: f, Jobs: int64(fq.size), Lookups: fq.lookups})
		}
	}
	slices.SortFunc(all, func(a, b protocol.UnservedFunction) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.ID, b.ID))
	})
	return all[:min(len(all), maxUnservedListed)]
}

// countOrPurgeJobs discards the queue's jobs in the ledger if q requests a purge, and counts the
// remaining ones.
func (sh *shard) countOrPurgeJobs(q *protocol.ShardDefineRequest) (reply protocol.ShardDefineReply) {
	at := sh.ledger.Queue(scope.JobsQueue(q.Queue))
	if at == nil {
		return reply
	}
	for e := range sh.ledger.EntriesIn(func(of *ledger.Queue) bool { return of == at }) {
		if q.Purge && !q.Check && sh.discard(e) {
			reply.Discarded++
		}
		if e.OwnerState != stateSettled {
			reply.Jobs++
		}
	}
	return reply
}
