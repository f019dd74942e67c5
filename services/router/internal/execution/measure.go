package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
)

const (
	memoryPerRun      = 512 // for its own record
	memoryPerConsumer = 1280
)

// growingRecords lists the records that handlers add, and that only the progress of their own execution can free.
var growingRecords = []ledger.RecordKind{ledger.RecordResult, ledger.RecordOnce, ledger.RecordHeld, ledger.RecordWait, ledger.RecordSignal}

// otherRecords lists the remaining records of an execution without a summary.
var otherRecords = slices.DeleteFunc(slices.Concat(workingRecords, retainedRecords, []ledger.RecordKind{ledger.RecordOutbox}),
	func(kind ledger.RecordKind) bool { return slices.Contains(growingRecords, kind) })

// Meter passes executions to the room.Scheduler, and implements room.Executions.
type Meter struct{ table *Table }

// Schedule passes a queue's execution to the scheduler, because it is about to keep results, keys or held messages.
func (mt *Meter) Schedule(queueName string) {
	t := mt.table
	if r := t.of(queueName); r != nil && !t.Room.Has(r.id) {
		mt.schedule(r, wire.Usage{})
	}
}

// AdmitRecords implements signal.Executions.
func (t *Table) AdmitRecords(queueName string, growth wire.Usage) error {
	t.Meter.Schedule(queueName)
	return t.Room.AdmitRecords(scope.ExecutionOf(queueName), growth)
}

func (mt *Meter) schedule(r *run, size wire.Usage) {
	if r.isTracked() {
		mt.table.Room.Track(&room.Run{
			ID: r.id, Started: r.Started, CountsMessages: r.StartDigest != "",
			User: r.User, Application: r.Application, Size: size, IsOversized: r.isOutOfQuota(),
		})
	}
}

// restore passes r to the scheduler when the shard opens.
func (mt *Meter) restore(r *run) {
	if r.StartDigest == "" && !r.isOutOfQuota() && mt.table.Ledger.RecordUsage(r.id, growingRecords...).Memory == 0 {
		return
	}
	mt.schedule(r, wire.Usage{})
}

// Measure updates m.Measurement. It returns false if the execution has ended for good.
func (mt *Meter) Measure(m *room.Run) bool {
	t := mt.table
	r := t.active[m.ID]
	if r != nil {
		m.User = r.User
	} else {
		r = t.parking.outline(m.ID)
	}
	if r == nil || !r.isTracked() {
		return false
	}
	if m.Size = t.Ledger.RecordUsage(r.id, growingRecords...); m.CountsMessages {
		m.Size = t.counter.usageOf(r).Sub(t.Ledger.RecordUsage(r.id, ledger.RecordValue)) // early signals count like jobs
	}
	var successes, setbacks uint64
	for _, name := range r.queues {
		n := t.Queues.Counters(name)
		successes, setbacks = successes+n[ledger.Acknowledged], setbacks+n[ledger.Failed]+n[ledger.Requeued]
	}
	m.HasBegun = m.HasBegun || !m.CountsMessages || successes > 0
	reasons, isMoving := t.counter.waitsOf(r)
	m.IsMoving, m.IsBlocked = m.Progress.Observe(successes, setbacks, t.Clock.Now) && isMoving, slices.Contains(reasons, protocol.WaitRoom)
	m.IsOversized = r.isOutOfQuota() || m.IsOversized && r.State == protocol.ExecutionOpen
	needsOther := func(w protocol.WaitReason) bool {
		return w != protocol.WaitRoom && w != protocol.WaitSignal && w != protocol.WaitRate && w != protocol.WaitConcurrency
	}
	switch {
	case r.State == protocol.ExecutionFailed, m.IsOversized:
		m.Class = capacity.Failed
	case (m.IsMoving || m.IsBlocked) && !slices.ContainsFunc(reasons, needsOther):
		m.Class = capacity.Running
	default:
		m.Class = capacity.Waiting
	}
	return true
}

// usageOf estimates the usage of r, which has no summary, in all services.
func (ct *counter) usageOf(r *run) wire.Usage {
	sum := ct.Ledger.RecordUsage(r.id, growingRecords...).Add(ct.Ledger.RecordUsage(r.id, otherRecords...))
	sum.Memory += memoryPerRun + int64(len(r.queues))*ledger.MemoryPerQueue
	for _, name := range r.queues {
		n, elsewhere := ct.Items.Counts(name), ct.Stager.Admission.Limits.Tracker.Reported(name)
		if ct.Stores.IsOnRemote(name) {
			n.Dead = 0
		}
		counted := ledger.EstimateUsage(n.Absent+n.Dead, (n.Absent+n.Dead)*ct.Items.MeanSize(name))
		if counted.Memory > 0 { // only the largest queues are reported, and their reports can be out of date
			sum = sum.Add(wire.Usage{Memory: counted.Memory, Storage: max(counted.Storage, elsewhere.Storage)})
		}
		if q := ct.Queues.Lookup(name); q != nil {
			sum = sum.Add(ledger.EstimateUsage(q.StoredSize())).Add(wire.Usage{Memory: int64(len(q.Consumers)) * memoryPerConsumer})
		}
	}
	return sum
}

// FailForQuota fails a running execution.
func (mt *Meter) FailForQuota(id, cause string) {
	t := mt.table
	r := t.lookup(id)
	if r.State != protocol.ExecutionRunning {
		return
	}
	t.transition(r, protocol.ExecutionFailed, protocol.EndQuota, cause)
	t.Log.Warn("execution failed because it does not fit into the quotas", "execution", id)
	t.Ledger.Atomically(outcomeSize, func() {
		t.reportOutcome(r, r.Reason, r.Cause)
		t.put(r)
	})
	r.afterCommit(r.notify)
}

// ResumeAfterQuota reverses FailForQuota.
func (mt *Meter) ResumeAfterQuota(id string) {
	t := mt.table
	if r := t.lookup(id); r.isOutOfQuota() && r.Summary == nil {
		t.resume(r)
	}
}
