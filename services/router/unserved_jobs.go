package router

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// unservedJobDelay is the mean time before an unserved job is requeued, unless the workers change
// first. The actual delay is random, from 0.5 to 1.5 times this value. With fixed delays, a
// round-robin broker could give two meshes the same jobs forever.
const unservedJobDelay = int64(time.Second)

// unservedJobs holds the remote jobs whose function has no worker in this mesh. If jobs run in their
// worker's namespace, they are requeued on their broker, without consuming an attempt, for another
// consumer of the queue.
type unservedJobs struct {
	jobs           []unservedJob
	earliest       int64 // minimum requeueAt of jobs (clock.Clock)
	workersChanged bool  // job workers have changed since the last tick
}

type unservedJob struct {
	entry     *broker.Entry
	requeueAt int64
}

// add schedules a job to be requeued if another mesh might serve it. FIFO jobs are never requeued,
// because their queue has a single consumer and later jobs would overtake them.
func (s *unservedJobs) add(sh *shard, e *broker.Entry) {
	if !sh.env.jobNamespace.OfWorker || !isRemote(e) || sh.queueOf(e).groups != nil {
		return
	}
	job := unservedJob{e, sh.now + unservedJobDelay/2 + rand.Int64N(unservedJobDelay)} //nolint:gosec // jitter
	if len(s.jobs) == 0 || job.requeueAt < s.earliest {
		s.earliest = job.requeueAt
	}
	s.jobs = append(s.jobs, job)
}

// tick requeues the jobs that are due, or all jobs after the workers have changed.
func (s *unservedJobs) tick(sh *shard) {
	if len(s.jobs) == 0 || !s.workersChanged && sh.now < s.earliest {
		s.workersChanged = false
		return
	}
	all, requeueAll := s.jobs, s.workersChanged
	s.jobs, s.workersChanged, s.earliest = nil, false, math.MaxInt64
	for _, job := range all {
		if requeueAll || sh.now >= job.requeueAt {
			sh.requeueUnserved(job.entry)
			continue
		}
		s.jobs, s.earliest = append(s.jobs, job), min(s.earliest, job.requeueAt)
	}
}

func (s *unservedJobs) nextDeadline(sh *shard) int64 {
	switch {
	case len(s.jobs) == 0:
		return sh.now + int64(idleInterval)
	case s.workersChanged:
		return sh.now
	}
	return s.earliest
}

// requeueUnserved returns a deferred job to its broker if its function still has no worker.
func (sh *shard) requeueUnserved(e *broker.Entry) {
	r := sh.remoteForEntry(e)
	if r == nil || e.OwnerState != nil {
		return // the job is no longer held, or is being delivered
	}
	q := sh.queueOf(e)
	for _, fq := range q.jobs.byFunction {
		if len(fq.consumers) == 0 && fq.size > 0 && fq.remove(e) {
			q.jobs.updateActive(fq)
			q.markFinished(e)
			r.store.Requeue(e)
			return
		}
	}
}
