package router

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// By default a job runs in the namespace in which it was enqueued. With config.RunInWorker it runs
// in the namespace of the worker that receives it, and jobs are matched to a worker's own functions
// by id alone. A job without a worker in this mesh is requeued on its broker, without consuming an
// attempt, for another consumer of the queue.

// jobKey returns the key by which jobs for f are matched to workers.
func (s *Service) jobKey(f protocol.FunctionSpec) protocol.FunctionSpec {
	if s.runJobsInWorkerNamespace {
		f.Namespace = ""
	}
	return f
}

// acceptsJobs reports whether w receives jobs for f, which is one of its functions.
func (s *Service) acceptsJobs(w *Qworkers_JobWorker, f protocol.FunctionSpec) bool {
	return !s.runJobsInWorkerNamespace || f.Namespace == w.Namespace
}

// configureJobNamespace applies the run_jobs_in setting at startup. Running jobs in the worker's
// namespace requires a registry that serves function info.
func (s *Service) configureJobNamespace(ctx context.Context, c *protocol.Config) error {
	s.runJobsInWorkerNamespace = c.RunJobsIn == config.RunInWorker
	if !s.runJobsInWorkerNamespace {
		return nil
	}
	subject := protocol.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionFunctionsInfo)
	_, err := mesh.Request[protocol.FunctionDetail](ctx, s.conn, subject, protocol.FunctionInfoRequest{FunctionID: protocol.FunctionFunctionsInfo})
	if protocol.CodeOf(err) == protocol.CodeUnavailable {
		return protocol.Errorf(protocol.CodeUnsupported, "run_jobs_in %s requires the function %s, which is not served: start a registry of this version, or remove run_jobs_in", config.RunInWorker, protocol.FunctionFunctionsInfo)
	}
	return nil
}

// unservedJobDelay is the mean time before an unserved job is requeued, unless the workers change
// first. The actual delay is random, from 0.5 to 1.5 times this value. With fixed delays, a
// round-robin broker could give two meshes the same jobs forever.
const unservedJobDelay = int64(time.Second)

// unservedJobs holds the remote jobs whose function has no worker in this mesh.
type unservedJobs struct {
	jobs           []unservedJob
	earliest       int64 // minimum requeueAt of jobs (Service.clock)
	workersChanged bool  // job workers have changed since the last tick
}

type unservedJob struct {
	entry     *broker.Entry
	requeueAt int64
}

// add schedules a job to be requeued if another mesh might serve it. FIFO jobs are never requeued,
// because their queue has a single consumer and later jobs would overtake them.
func (s *unservedJobs) add(sh *shard, e *broker.Entry) {
	if !sh.env.runJobsInWorkerNamespace || !isRemote(e) || sh.queueOf(e).groups != nil {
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
