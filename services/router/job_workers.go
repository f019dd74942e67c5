package router

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// syncJobWorker replaces the set of functions for which a worker receives jobs, and schedules the
// named queues for dispatch.
func (sh *shard) syncJobWorker(current workers.JobWorker) {
	w, previous := current.Worker, sh.jobWorkers[current.Worker]
	for _, f := range previous.Functions {
		if !slices.ContainsFunc(current.Functions, func(x protocol.ServedFunction) bool { return x.FunctionSpec == f.FunctionSpec }) && sh.env.jobNamespace.Accepts(&previous, f.FunctionSpec) {
			sh.removeJobWorker(w, sh.env.jobNamespace.Key(f.FunctionSpec))
		}
	}
	sh.jobWorkers[w] = current
	if len(current.Functions) == 0 {
		delete(sh.jobWorkers, w)
	}
	for i := range current.Functions {
		f := &current.Functions[i]
		if !sh.env.jobNamespace.Accepts(&current, f.FunctionSpec) {
			continue
		}
		key := sh.env.jobNamespace.Key(f.FunctionSpec)
		if sh.workersByFunction[key] == nil {
			sh.workersByFunction[key] = make(map[*workers.Worker]*protocol.ServedFunction)
		}
		sh.workersByFunction[key][w] = f
		for _, q := range sh.namedQueues {
			if fq := q.jobs.byFunction[key]; fq != nil {
				sh.addJobWorker(q, fq, w, f)
			}
		}
	}
	sh.unservedJobs.workersChanged = true
	for _, q := range sh.namedQueues {
		q.updateDemand()
		sh.markDispatchable(q)
	}
}

// removeJobWorker stops delivering jobs for f to w. Its in-flight jobs continue.
func (sh *shard) removeJobWorker(w *workers.Worker, f protocol.FunctionSpec) {
	delete(sh.workersByFunction[f], w)
	if len(sh.workersByFunction[f]) == 0 {
		delete(sh.workersByFunction, f)
	}
	for _, q := range sh.namedQueues {
		fq := q.jobs.byFunction[f]
		if fq == nil {
			continue
		}
		if i := fq.indexOfWorker(w); i >= 0 {
			q.detach(fq.consumers[i])
			fq.consumers = slices.Delete(fq.consumers, i, i+1)
			q.jobs.updateActive(fq)
		}
		fq.countLookup()
	}
}

// indexOfWorker returns the index of w's consumer, or -1.
func (fq *functionQueue) indexOfWorker(w *workers.Worker) int {
	return slices.IndexFunc(fq.consumers, func(c *consumer) bool { return c.worker == w })
}

// countLookup counts a worker lookup if fq has jobs but no consumer.
func (fq *functionQueue) countLookup() {
	if fq.size > 0 && len(fq.consumers) == 0 {
		fq.lookups++
	}
}

// addJobWorker adds or updates w's consumer of fq.
func (sh *shard) addJobWorker(q *queue, fq *functionQueue, w *workers.Worker, f *protocol.ServedFunction) {
	jw := sh.jobWorkers[w]
	id := f.Deliver[strings.LastIndexByte(f.Deliver, '.')+1:]
	sub := q.jobs.subscription(w, id, f.Deliver, &f.DeclaredFunction)
	if i := fq.indexOfWorker(w); i >= 0 {
		c := fq.consumers[i]
		c.update(sub)
		c.resetBackoff()
		c.frameSubject, c.requestedConcurrency = jw.FrameSubject, f.Concurrency
		return
	}
	fq.countLookup()
	c := newConsumer(q, w, sub)
	c.functionQueue, c.frameSubject, c.requestedConcurrency = fq, jw.FrameSubject, f.Concurrency
	fq.consumers = append(fq.consumers, c)
	q.consumers = append(q.consumers, c)
	q.jobs.updateActive(fq)
}

// addAllJobWorkers adds a consumer to a new function queue for each worker that serves its
// function.
func (sh *shard) addAllJobWorkers(q *queue, fq *functionQueue) {
	for w, f := range sh.workersByFunction[fq.function] {
		sh.addJobWorker(q, fq, w, f)
	}
}
