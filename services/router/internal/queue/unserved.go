package queue

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// unservedJobDelay is the mean time before a job whose function has no worker in this mesh (Waybill
// deployment) is requeued on its broker, unless the workers change first. The actual delay is
// random, from 0.5 to 1.5 times this value. With fixed delays, a round-robin broker that two meshes
// share could give each the same jobs forever.
const unservedJobDelay = int64(time.Second)

// unservedJobs holds the jobs from remote brokers whose function has no worker in this mesh. If
// JobRouter.Namespace.OfWorker is set, another mesh may consume the same queue, so the jobs are
// requeued on their broker without consuming an attempt.
type unservedJobs struct {
	jobs           []unservedJob
	earliest       int64 // minimum requeueAt of jobs
	workersChanged bool  // job workers have changed since the last tick
}

type unservedJob struct {
	entry     *broker.Entry
	requeueAt int64
}

// addUnserved schedules a job to be requeued if another mesh might serve it. FIFO jobs are never
// requeued, because their queue has a single consumer and later jobs would overtake them.
func (jr *JobRouter) addUnserved(e *broker.Entry) {
	if !jr.Namespace.OfWorker || !stores.IsRemote(e) || jr.Queues.Of(e).IsFIFO() {
		return
	}
	job := unservedJob{e, jr.Clock.Now + unservedJobDelay/2 + rand.Int64N(unservedJobDelay)} //nolint:gosec // jitter
	if len(jr.unserved.jobs) == 0 || job.requeueAt < jr.unserved.earliest {
		jr.unserved.earliest = job.requeueAt
	}
	jr.unserved.jobs = append(jr.unserved.jobs, job)
}

// Tick returns jobs that still have no worker to their broker: those whose delay has passed, or all
// of them if the set of workers has changed.
func (jr *JobRouter) Tick() {
	if len(jr.unserved.jobs) == 0 || !jr.unserved.workersChanged && jr.Clock.Now < jr.unserved.earliest {
		jr.unserved.workersChanged = false
		return
	}
	all, requeueAll := jr.unserved.jobs, jr.unserved.workersChanged
	jr.unserved.jobs, jr.unserved.workersChanged, jr.unserved.earliest = nil, false, math.MaxInt64
	for _, job := range all {
		if requeueAll || jr.Clock.Now >= job.requeueAt {
			jr.requeueUnserved(job.entry)
			continue
		}
		jr.unserved.jobs, jr.unserved.earliest = append(jr.unserved.jobs, job), min(jr.unserved.earliest, job.requeueAt)
	}
}

// NextDeadline returns when Tick must run next.
func (jr *JobRouter) NextDeadline() int64 {
	switch {
	case len(jr.unserved.jobs) == 0:
		return clock.Never
	case jr.unserved.workersChanged:
		return jr.Clock.Now
	}
	return jr.unserved.earliest
}

// requeueUnserved returns a deferred job to its broker if its function still has no worker.
func (jr *JobRouter) requeueUnserved(e *broker.Entry) {
	r := jr.Stores.RemoteOf(e)
	if r == nil || StateOf(e) != StateReady {
		return // the job is no longer held, or is being delivered
	}
	q := jr.Queues.Of(e)
	for _, fq := range q.Jobs.byFunction {
		if len(fq.Consumers) == 0 && fq.Len() > 0 && fq.Remove(e) {
			q.Jobs.updateActive(fq)
			q.MarkFinished(e)
			r.Store.Requeue(e)
			return
		}
	}
}
