package execution

import (
	"maps"
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// failureMemory is how long a shard reports the failure of an execution that is not resumable.
const failureMemory = time.Hour

// recentFailures holds the time of each application's last failure, which its executions' records lose when they become
// summaries. The zero value is empty.
type recentFailures struct{ byApplication wire.RunsByApplication }

// note records that r has just failed or been cancelled. It ignores a cancellation that a client has requested.
func (f *recentFailures) note(r *run) {
	if r.State == protocol.ExecutionCancelled && r.Reason != protocol.EndDeadline || isDiagnostic(r.id) {
		return
	}
	if f.byApplication == nil {
		f.byApplication = wire.RunsByApplication{}
	}
	f.byApplication.Add(r.Application, wire.RunStats{LastFailure: r.Ended}, wire.MaxStatsApplications)
}

// Stats describes the shard's executions by application. It does not visit the parked ones.
func (t *Table) Stats() wire.RunsByApplication {
	failures, oldest := t.byApplication.failures.byApplication, t.nowMs()-failureMemory.Milliseconds()
	maps.DeleteFunc(failures, func(_ string, s wire.RunStats) bool { return s.LastFailure < oldest })
	all := wire.RunsByApplication{}
	all.Merge(failures, math.MaxInt)
	for application, ids := range t.byApplication.ids {
		all.Add(application, wire.RunStats{Running: int64(len(ids))}, math.MaxInt) // those that are not active are parked
	}
	for id, r := range t.active {
		if _, isIndexed := t.byApplication.ids[r.Application][id]; isIndexed {
			s := t.reporter.stats(r)
			s.Running--
			all.Add(r.Application, s, math.MaxInt)
		}
	}
	return all
}

// stats describes one active execution.
func (rp *reporter) stats(r *run) wire.RunStats {
	switch {
	case !r.isTracked(), r.archived != nil, isDiagnostic(r.id):
		return wire.RunStats{}
	case r.State == protocol.ExecutionOpen:
		return wire.RunStats{Open: 1}
	case r.State == protocol.ExecutionRunning:
		return wire.RunStats{Running: 1}
	case rp.counter.waitsForSignals(r) > 0: // it does not expire during the wait
		return wire.RunStats{Resumable: 1, LastFailure: r.Ended}
	default:
		return wire.RunStats{Resumable: 1, LastFailure: r.Ended, NextExpiry: rp.resumableUntil(r)}
	}
}
