package queue

import (
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// JobRouter connects named queues, which hold jobs, to the workers that serve the functions that
// those jobs call.
type JobRouter struct {
	Clock       *clock.Tick
	Namespace   workers.JobNamespace
	Stores      *stores.Set
	Queues      *Table
	Definitions shardenv.Definitions

	jobWorkers        map[*workers.Worker]workers.JobWorker
	workersByFunction map[clientwire.FunctionSpec]map[*workers.Worker]*clientwire.ServedFunction
	accounts          map[*workers.Worker]*workers.SlotAccount // for Worker.JobSlots
	unserved          unservedJobs
}

// Open prepares the router for use.
func (jr *JobRouter) Open() {
	jr.jobWorkers = make(map[*workers.Worker]workers.JobWorker)
	jr.workersByFunction = make(map[clientwire.FunctionSpec]map[*workers.Worker]*clientwire.ServedFunction)
	jr.accounts = make(map[*workers.Worker]*workers.SlotAccount)
}

// Close frees the slots of a shard that has closed. Its next owner accounts for the running jobs.
func (jr *JobRouter) Close() {
	for _, account := range jr.accounts {
		account.Close()
	}
}

// ApplyDefinition applies a named queue's definition: its concurrency, retry and ordering options.
// If config is nil, the queue keeps its jobs but delivers none until it is defined again.
func (jr *JobRouter) ApplyDefinition(name string, config *protocol.QueueOptions) {
	queue := scope.JobsQueue(name)
	if config == nil {
		jr.Queues.Changes.forget(name)
		if q := jr.Queues.Lookup(queue); q != nil {
			q.Jobs.Definition = nil
			jr.Queues.Drains.End(q)
			q.Jobs.removeIdleFunctions(q)
		}
		return
	}
	q := jr.Queues.GetOrCreate(queue)
	if previous, isChanged := jr.Queues.Changes.record(name, q.Policy.QueueOptions, *config); isChanged {
		jr.Queues.applyChange(q, previous, *config)
	}
	q.Jobs.Definition = config
	q.Jobs.hasWorkers = jr.hasWorkers(q)
	for _, c := range q.Consumers {
		c.update(q.Jobs.subscription(c.Worker, c.Subscription.ID, c.Deliver, c.requestedConcurrency))
	}
	q.Jobs.countCapacity(q.Consumers)
	q.applyDefinition()
	jr.Queues.Remote.UpdateDemand(q)
	jr.Queues.MarkDispatchable(q)
}

// applyDefinition is like ApplyOptions for a named queue that has a definition.
func (q *Queue) applyDefinition() { q.setPolicy(ResolvePolicy(*q.Jobs.Definition, builtin.Defaults)) }

// EnsureDefined returns an error if q is a named queue without a definition. If the shard has none,
// it first looks one up in jr.Definitions, because a new definition may not have reached the shard
// yet.
func (jr *JobRouter) EnsureDefined(q *Queue) error {
	if q.Jobs == nil || q.Jobs.Definition != nil {
		return nil
	}
	config, err := jr.Definitions.Get(q.Jobs.Name)
	if err == nil {
		jr.ApplyDefinition(q.Jobs.Name, config)
	}
	return err
}

// SyncWorker replaces the set of functions for which a worker receives jobs, and schedules the
// named queues for dispatch.
func (jr *JobRouter) SyncWorker(current workers.JobWorker) {
	w, previous := current.Worker, jr.jobWorkers[current.Worker]
	kept := make(map[clientwire.FunctionSpec]bool, len(current.Functions))
	for _, f := range current.Functions {
		kept[f.FunctionSpec] = previous.SameQueues(&current)
	}
	for _, f := range previous.Functions {
		if !kept[f.FunctionSpec] && jr.Namespace.Accepts(&previous, f.FunctionSpec) {
			jr.removeWorker(w, jr.Namespace.Key(f.FunctionSpec))
		}
	}
	jr.jobWorkers[w] = current
	if !current.MayRunJobs() {
		delete(jr.jobWorkers, w)
		maps.DeleteFunc(jr.accounts, func(other *workers.Worker, account *workers.SlotAccount) bool {
			return jr.jobWorkers[other].Worker == nil && account.IsEmpty()
		})
	}
	w.JobSlots.SetLimit(w.Capacity())
	for i := range current.Functions {
		f := &current.Functions[i]
		if !jr.Namespace.Accepts(&current, f.FunctionSpec) {
			continue
		}
		key := jr.Namespace.Key(f.FunctionSpec)
		if jr.workersByFunction[key] == nil {
			jr.workersByFunction[key] = make(map[*workers.Worker]*clientwire.ServedFunction)
		}
		jr.workersByFunction[key][w] = f
	}
	jr.unserved.workersChanged = true
	for _, q := range jr.Queues.namedQueues {
		for key, fq := range q.Jobs.byFunction {
			if f := jr.workersByFunction[key][w]; f != nil {
				jr.addWorker(q, fq, w, f)
			}
		}
		q.Jobs.countCapacity(q.Consumers)
		q.Jobs.hasWorkers = jr.hasWorkers(q)
		jr.Queues.Remote.UpdateDemand(q)
		jr.Queues.MarkDispatchable(q)
	}
}

// hasWorkers reports whether any worker may receive jobs from the named queue q.
func (jr *JobRouter) hasWorkers(q *Queue) bool {
	for _, jw := range jr.jobWorkers {
		accepts := func(f clientwire.ServedFunction) bool { return jr.Namespace.Accepts(&jw, f.FunctionSpec) }
		if jw.Permits(q.Jobs.Name) && slices.ContainsFunc(jw.Functions, accepts) {
			return true
		}
	}
	return false
}

// HasIdleWorker reports whether a worker could receive another message of q now. In a named queue, the
// worker may serve any function, even one for which the shard has seen no job.
func (jr *JobRouter) HasIdleWorker(q *Queue) bool {
	hasCapacity := func(c *Consumer) bool { return c.hasCapacity(jr.Clock.Now) }
	switch {
	case q.atConcurrencyLimit():
		return false
	case q.Jobs == nil:
		return slices.ContainsFunc(q.Consumers, hasCapacity)
	case q.Jobs.Definition == nil:
		return false
	}
	if slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return hasCapacity(c) && !c.claim.fills(c.Worker) }) {
		return true
	}
	for w, jw := range jr.jobWorkers {
		isUnseen := func(f clientwire.ServedFunction) bool {
			return jr.Namespace.Accepts(&jw, f.FunctionSpec) && q.Jobs.byFunction[jr.Namespace.Key(f.FunctionSpec)] == nil
		}
		if jw.Permits(q.Jobs.Name) && !q.claimOn(w).fills(w) && slices.ContainsFunc(jw.Functions, isUnseen) {
			return true
		}
	}
	return false
}

// removeWorker stops delivering jobs for f to w. Its in-flight jobs continue.
func (jr *JobRouter) removeWorker(w *workers.Worker, f clientwire.FunctionSpec) {
	delete(jr.workersByFunction[f], w)
	if len(jr.workersByFunction[f]) == 0 {
		delete(jr.workersByFunction, f)
	}
	for _, q := range jr.Queues.namedQueues {
		fq := q.Jobs.byFunction[f]
		if fq == nil {
			continue
		}
		if i := fq.indexOfWorker(w); i >= 0 {
			q.detach(fq.Consumers[i])
			fq.Consumers = slices.Delete(fq.Consumers, i, i+1)
			q.Refusals().invalidate()
			q.Jobs.updateActive(fq)
		}
		fq.countLookup()
	}
}

// addWorker adds w as a consumer of the jobs in fq, which all call the function f, or updates its
// existing consumer. It does nothing if w's access restrictions exclude the queue.
func (jr *JobRouter) addWorker(q *Queue, fq *functionQueue, w *workers.Worker, f *clientwire.ServedFunction) {
	jw := jr.jobWorkers[w]
	if !jw.Permits(q.Jobs.Name) {
		return
	}
	id := f.Deliver[strings.LastIndexByte(f.Deliver, '.')+1:]
	sub := q.Jobs.subscription(w, id, f.Deliver, f.Concurrency)
	if i := fq.indexOfWorker(w); i >= 0 {
		c := fq.Consumers[i]
		c.update(sub)
		c.ResetBackoff()
		c.FrameSubject, c.requestedConcurrency = jw.FrameSubject, f.Concurrency
		return
	}
	fq.countLookup()
	c := newConsumer(q, w, sub)
	c.function = fq
	if c.claim = q.claimOn(w); c.claim == nil && w.Concurrency.Load() > 0 {
		if jr.accounts[w] == nil {
			jr.accounts[w] = w.JobSlots.Open(jr.Clock)
		}
		c.claim = &slotClaim{queue: q, account: jr.accounts[w]}
	}
	user, _ := clientwire.SplitWorker(w.ID)
	c.FunctionLatencies = jr.Queues.Latencies.Function(f.ID, message.PublisherHash(user))
	c.FrameSubject, c.requestedConcurrency = jw.FrameSubject, f.Concurrency
	fq.Consumers = append(fq.Consumers, c)
	q.Consumers = append(q.Consumers, c)
	q.Refusals().invalidate()
	c.warnIfLimited()
	q.Jobs.updateActive(fq)
}

// functionQueueFor returns the part of q that holds the waiting jobs and the consumers of function
// f, creating it for the first job.
func (jr *JobRouter) functionQueueFor(q *Queue, f clientwire.FunctionSpec) *functionQueue {
	fq := q.Jobs.byFunction[f]
	if fq == nil {
		fq = new(functionQueue)
		q.Jobs.byFunction[f] = fq
		for w, served := range jr.workersByFunction[f] {
			jr.addWorker(q, fq, w, served)
		}
		q.Jobs.countCapacity(q.Consumers)
		jr.Queues.Remote.UpdateDemand(q)
	}
	return fq
}

// MayRun reports whether w may be running a job that calls f.
func (jr *JobRouter) MayRun(w *workers.Worker, f clientwire.FunctionSpec) bool {
	return jr.jobWorkers[w].WithdrewJobs || jr.workersByFunction[jr.Namespace.Key(f)][w] != nil
}

// WorkersOf returns the workers that may be running a message of q. For a named queue these are all
// job workers that are permitted to use it, because a job's function is unknown until its body is
// loaded.
func (jr *JobRouter) WorkersOf(q *Queue) []*workers.Worker {
	if q.Jobs != nil {
		return slices.DeleteFunc(slices.Collect(maps.Keys(jr.jobWorkers)), func(w *workers.Worker) bool {
			jw := jr.jobWorkers[w]
			return !jw.Permits(q.Jobs.Name)
		})
	}
	polled := make([]*workers.Worker, len(q.Consumers))
	for i, c := range q.Consumers {
		polled[i] = c.Worker
	}
	return polled
}
