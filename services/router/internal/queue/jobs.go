package queue

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// JobState is the additional state of a named queue (a queue of jobs): its definition and one
// functionQueue per function. A job whose function has no worker with capacity is deferred to that
// functionQueue, so jobs for other functions can pass it. Jobs for a function without workers stay
// there until a worker registers.
type JobState struct {
	Name       string
	Definition *protocol.QueueOptions // nil if not received yet or removed
	byFunction map[clientwire.FunctionSpec]*functionQueue
	active     []*functionQueue // the function queues that have both available jobs and consumers
	hasWorkers bool             // some worker may receive jobs from this queue; valid while Definition is set
	capacity   int              // see countCapacity
}

// countCapacity records how many jobs the queue's consumers can run at once.
func (j *JobState) countCapacity(consumers []*Consumer) {
	byWorker := make(map[*workers.Worker]int)
	for _, c := range consumers {
		byWorker[c.Worker] += c.Concurrency
	}
	j.capacity = 0
	for w, n := range byWorker {
		j.capacity += min(n, w.Capacity())
	}
}

// functionQueue holds a named queue's deferred jobs and consumers for one function.
type functionQueue struct {
	ready.PriorityQueue
	consumerRing
	lookups int64 // times a worker was needed and none was registered
}

// maxDeferredJobs limits the jobs of a queue that are deferred because their workers are at
// capacity. At the limit, the whole queue waits, unless a worker could run a job for another function.
// Jobs for functions without workers do not count.
const maxDeferredJobs = 1024

// FunctionOf returns the function that a job names.
func FunctionOf(m *broker.Message) clientwire.FunctionSpec {
	return clientwire.FunctionSpec{
		Namespace: cmp.Or(headerOf(m, protocol.HeaderNamespace), protocol.DefaultNamespace),
		ID:        headerOf(m, protocol.HeaderFunction),
	}
}

func headerOf(m *broker.Message, name string) string {
	if v := m.Headers[name]; len(v) > 0 {
		return v[0]
	}
	return ""
}

// placeholderDefinition is used until a queue's definition arrives.
var placeholderDefinition = wire.DefaultQueueDefinition().QueueOptions

// maxUnservedListed is the maximum number of functions without a worker that Unserved returns.
const maxUnservedListed = 100

// removeIdleFunctions removes the function queues that have no jobs, and their consumers.
func (j *JobState) removeIdleFunctions(q *Queue) {
	for f, fq := range j.byFunction {
		if fq.Len() > 0 {
			continue
		}
		for _, c := range fq.Consumers {
			q.detach(c)
		}
		delete(j.byFunction, f)
	}
}

// subscription builds the subscription through which w receives the queue's jobs for one function. If
// concurrency is not positive, the queue's concurrency applies, or else the worker's.
func (j *JobState) subscription(w *workers.Worker, id, deliver string, concurrency int) wire.Subscription {
	d := cmp.Or(j.Definition, &placeholderDefinition)
	if concurrency <= 0 {
		concurrency = cmp.Or(d.QueueConcurrency, int(w.Concurrency.Load()), protocol.DefaultConcurrency)
	}
	return wire.Subscription{
		ID: id, Worker: w.ID, Queue: scope.JobsQueue(j.Name), Deliver: deliver,
		Concurrency: concurrency, QueueOptions: *d,
	}
}

// nextDeferred returns the function queue whose first job is next in delivery order among those
// with an available consumer, and that consumer. If takeTurns is set, the order of j.active replaces that of keys.
func (j *JobState) nextDeferred(now int64, takeTurns bool) (found *functionQueue, c *Consumer) {
	for _, fq := range j.active {
		if found != nil && !deliversBefore(fq.Peek(), found.Peek(), fq.MaxPriority(), takeTurns) {
			continue
		}
		if candidate := fq.pickConsumer(fq.Peek(), now); candidate != nil {
			found, c = fq, candidate
		}
	}
	return found, c
}

// deferredCount returns the number of jobs that are deferred because their workers are at capacity.
func (j *JobState) deferredCount() (size int) {
	for _, fq := range j.active {
		size += fq.Available()
	}
	return size
}

// updateActive updates j.active after the jobs or consumers of fq have changed.
func (j *JobState) updateActive(fq *functionQueue) {
	i := slices.Index(j.active, fq)
	switch active := fq.Available() > 0 && len(fq.Consumers) > 0; {
	case active && i < 0:
		j.active = append(j.active, fq)
	case !active && i >= 0:
		j.active = slices.Delete(j.active, i, i+1)
	}
}

// remove removes a deferred job and reports whether it was found.
func (j *JobState) remove(e *broker.Entry) bool {
	for _, fq := range j.byFunction {
		if fq.Len() > 0 && fq.Remove(e) {
			j.updateActive(fq)
			return true
		}
	}
	return false
}

// requeueAll moves all deferred jobs to entries.
func (j *JobState) requeueAll(entries *ready.PriorityQueue) {
	for _, fq := range j.byFunction {
		for _, e := range fq.Drain() {
			entries.Push(e)
		}
		j.updateActive(fq)
	}
}

// scanUpcoming calls f for the deferred jobs that have an available consumer, in approximate order.
// It stops and returns false when f does.
func (j *JobState) scanUpcoming(now int64, f func(*broker.Entry) bool) bool {
	for _, fq := range j.active {
		hasCapacity := func(c *Consumer) bool { return c.accepts(c.Source.maxDepth(fq.Peek()), now) }
		if slices.ContainsFunc(fq.Consumers, hasCapacity) && !fq.Scan(f) {
			return false
		}
	}
	return true
}

// Unserved returns the functions that have jobs but no worker, by descending number of jobs.
func (j *JobState) Unserved() []wire.UnservedFunction {
	var all []wire.UnservedFunction
	for f, fq := range j.byFunction {
		if fq.Len() > 0 && len(fq.Consumers) == 0 {
			all = append(all, wire.UnservedFunction{FunctionSpec: f, Jobs: int64(fq.Len()), Lookups: fq.lookups})
		}
	}
	slices.SortFunc(all, func(a, b wire.UnservedFunction) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.ID, b.ID))
	})
	return all[:min(len(all), maxUnservedListed)]
}

// deliversBefore reports whether a is delivered before b: it has a higher priority, or the same
// priority and was stored earlier, unless ignoreKeys is set. Priorities are capped at maxPriority.
func deliversBefore(a, b *broker.Entry, maxPriority uint8, ignoreKeys bool) bool {
	if p, q := min(a.Priority, maxPriority), min(b.Priority, maxPriority); p != q {
		return p > q
	}
	return !ignoreKeys && a.Key < b.Key
}

// indexOfWorker returns the index of w's consumer, or -1.
func (fq *functionQueue) indexOfWorker(w *workers.Worker) int {
	return slices.IndexFunc(fq.Consumers, func(c *Consumer) bool { return c.Worker == w })
}

// countLookup counts a failed search for a worker if fq has jobs but no consumer.
func (fq *functionQueue) countLookup() {
	if fq.Len() > 0 && len(fq.Consumers) == 0 {
		fq.lookups++
	}
}
