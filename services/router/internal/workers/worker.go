package workers

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Worker is a program that is connected to the mesh. One value is shared by all shards. Times are
// clock.Clock values.
type Worker struct {
	ID, Name  string
	LedgerRef ledger.Worker // id and name, as the ledger records them
	InFlight  atomic.Int64  // deliveries in flight, across all shards
	// WindowBytes is the wire.LimitInFlightMiB of the worker's user in bytes, or 0 if it has none.
	WindowBytes atomic.Int64
	LastSeen    atomic.Int64 // time of the last keepalive, outcome or reply
	Suspect     SuspectSlot
	// TimeoutGrace is the nanoseconds that routers add to the timeouts of the worker's deliveries; see timeoutGrace.
	TimeoutGrace atomic.Int64
	// Concurrency is the number of handlers that the worker runs at once in total, or 0 if it has declared none.
	Concurrency atomic.Int32
	// JobSlots divides Concurrency among the named queues of all shards.
	JobSlots Slots
	// ReportsStarts is set once the worker is known to send protocol.SignalStarted on request.
	ReportsStarts atomic.Bool

	// User holds the name and restrictions of the worker's user. It is nil if that is unrestricted.
	User atomic.Pointer[wire.User]

	reconnects uint64       // as of the last keepalive; guarded by Presence.mu
	isOverdue  atomic.Bool  // as of the last check by Presence
	slowUntil  atomic.Int64 // see IsSlow
	liveness   atomic.Int64 // the liveness timeout that the worker has set, or 0
}

// timeoutGrace returns 0 unless w enforces timeouts itself. The router's timeout is then only a backstop. A delivery
// can wait unread for as long as w's process is blocked, so the grace outlasts the detection of a lost worker.
func timeoutGrace(w *wire.Worker) int64 {
	const margin = 5 * time.Second
	if !w.EnforcesTimeouts {
		return 0
	}
	return max(Timeout, int64(w.LivenessTimeout())) + int64(margin)
}

// LivenessTimeout returns how long w may send nothing before it counts as lost, in nanoseconds.
func (w *Worker) LivenessTimeout() int64 { return max(Timeout, w.liveness.Load()) }

// DefersTimeouts reports whether w enforces timeouts itself and has missed a keepalive. It will either return or be
// lost, which can take longer than TimeoutGrace and must consume no attempt.
func (w *Worker) DefersTimeouts() bool { return w.TimeoutGrace.Load() > 0 && w.isOverdue.Load() }

// IsSlow reports whether w has recently reported a link that is too slow to start handlers reliably.
func (w *Worker) IsSlow(now int64) bool { return now < w.slowUntil.Load() }

// Capacity returns w.Concurrency, or a number that is never reached if w has declared none.
func (w *Worker) Capacity() int { return int(cmp.Or(w.Concurrency.Load(), math.MaxInt32)) }

// IsFull reports whether this router's deliveries use up w.Concurrency.
func (w *Worker) IsFull() bool { return int(w.InFlight.Load()) >= w.Capacity() }

// JobWorker is the part of a worker's registration that concerns jobs.
type JobWorker struct {
	Worker       *Worker
	Namespace    string
	FrameSubject string
	Functions    []clientwire.ServedFunction
	Restrictions wire.Restrictions // of the worker's user
	WithdrewJobs bool              // see wire.Worker
}

// MayRunJobs reports whether the worker accepts jobs or may still be running some.
func (w *JobWorker) MayRunJobs() bool { return len(w.Functions) > 0 || w.WithdrewJobs }

// Permits reports whether the worker may receive the jobs of a named queue.
func (w *JobWorker) Permits(queue string) bool {
	return access.PermitsJobs(w.Restrictions, queue)
}

// SameQueues reports whether w and other may receive jobs from the same named queues.
func (w *JobWorker) SameQueues(other *JobWorker) bool {
	return w.Restrictions.IsZero() == other.Restrictions.IsZero() && slices.Equal(w.Restrictions.Queues, other.Restrictions.Queues) &&
		slices.Equal(w.Restrictions.Applications, other.Restrictions.Applications)
}

// jobFunctions returns the functions for which w accepts jobs.
func jobFunctions(w *wire.Worker) []clientwire.ServedFunction {
	return slices.DeleteFunc(slices.Clone(w.Functions), func(f clientwire.ServedFunction) bool { return f.Deliver == "" })
}

// JobNamespace is the rule by which jobs are matched to workers. By default a job runs in the
// namespace in which it was enqueued.
type JobNamespace struct {
	// OfWorker is set if run_jobs_in is config.RunInWorker. A job then runs in the namespace of the
	// worker that receives it, and is matched to that worker's own functions by id alone.
	OfWorker bool
}

// Key returns the key by which jobs for f are matched to workers.
func (n JobNamespace) Key(f clientwire.FunctionSpec) clientwire.FunctionSpec {
	if n.OfWorker {
		f.Namespace = ""
	}
	return f
}

// Accepts reports whether w receives jobs for f, which is one of its functions.
func (n JobNamespace) Accepts(w *JobWorker, f clientwire.FunctionSpec) bool {
	return !n.OfWorker || f.Namespace == w.Namespace
}

// LoadJobNamespace returns the rule that the run_jobs_in setting selects. Running jobs in the worker's
// namespace requires a registry that serves function info.
func LoadJobNamespace(ctx context.Context, conn *nats.Conn, c *wire.Config) (JobNamespace, error) {
	if c.RunJobsIn != config.RunInWorker {
		return JobNamespace{}, nil
	}
	subject := clientwire.FunctionSubject(protocol.DefaultNamespace, clientwire.FunctionFunctionsInfo)
	_, err := mesh.Request[wire.FunctionDetail](ctx, conn, subject, wire.FunctionInfoRequest{FunctionID: clientwire.FunctionFunctionsInfo})
	if protocol.CodeOf(err) == protocol.CodeUnavailable {
		return JobNamespace{}, protocol.Errorf(protocol.CodeUnsupported, "run_jobs_in %s requires the function %s, which is not served: start a registry of this version, or remove run_jobs_in", config.RunInWorker, clientwire.FunctionFunctionsInfo)
	}
	return JobNamespace{OfWorker: true}, nil
}
