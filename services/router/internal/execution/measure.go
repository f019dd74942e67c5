package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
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

// Schedule passes a queue's execution to the scheduler, because it is about to keep results, keys or held messages.
func (t *Table) Schedule(queueName string) {
	if r := t.of(queueName); r != nil && !t.Room.Has(r.id) {
		t.schedule(r, wire.Usage{})
	}
}

// AdmitRecords implements signal.Executions.
func (t *Table) AdmitRecords(queueName string, growth wire.Usage) error {
	t.Schedule(queueName)
	return t.Room.AdmitRecords(scope.ExecutionOf(queueName), growth)
}

func (t *Table) schedule(r *run, size wire.Usage) {
	if t.isTracked(r) {
		t.Room.Track(&room.Run{
			ID: r.id, Started: r.Started, CountsMessages: r.StartDigest != "",
			User: r.User, Application: r.Application, Size: size, IsOversized: r.isOutOfQuota(),
		})
	}
}

// restoreSchedule passes r to the scheduler when the shard opens.
func (t *Table) restoreSchedule(r *run) {
	if r.StartDigest == "" && !r.isOutOfQuota() && t.Ledger.RecordUsage(r.id, growingRecords...).Memory == 0 {
		return
	}
	t.schedule(r, wire.Usage{})
}

// Measure implements room.Executions.
func (t *Table) Measure(m *room.Run) bool {
	r := t.active[m.ID]
	if r == nil || !t.isTracked(r) {
		return false
	}
	if m.User, m.Size = r.User, t.Ledger.RecordUsage(r.id, growingRecords...); m.CountsMessages {
		m.Size = t.usageOf(r).Sub(t.Ledger.RecordUsage(r.id, ledger.RecordValue)) // early signals count like jobs
	}
	var successes, setbacks uint64
	for _, name := range r.queues {
		n := t.Queues.Counters(name)
		successes, setbacks = successes+n[ledger.Acknowledged], setbacks+n[ledger.Failed]+n[ledger.Requeued]
	}
	m.HasBegun = m.HasBegun || !m.CountsMessages || successes > 0
	reasons, isMoving := t.waitsOf(r)
	m.IsMoving, m.IsBlocked = m.Progress.Observe(successes, setbacks, t.Clock.Now) && isMoving, slices.Contains(reasons, protocol.WaitRoom)
	m.IsOversized = r.isOutOfQuota() || m.IsOversized && r.State == protocol.ExecutionOpen
	needsOther := func(w protocol.WaitReason) bool {
		return w != protocol.WaitRoom && w != protocol.WaitSignal && w != protocol.WaitRate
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
func (t *Table) usageOf(r *run) wire.Usage {
	sum := t.Ledger.RecordUsage(r.id, growingRecords...).Add(t.Ledger.RecordUsage(r.id, otherRecords...))
	sum.Memory += memoryPerRun + int64(len(r.queues))*ledger.MemoryPerQueue
	for _, name := range r.queues {
		n, elsewhere := t.Items.Counts(name), t.Stager.Admission.Limits.Tracker.Reported(name)
		if t.Stores.IsOnRemote(name) {
			n.Dead = 0
		}
		counted := ledger.EstimateUsage(n.Absent+n.Dead, (n.Absent+n.Dead)*t.Items.MeanSize(name))
		if counted.Memory > 0 { // only the largest queues are reported, and their reports can be out of date
			sum = sum.Add(wire.Usage{Memory: counted.Memory, Storage: max(counted.Storage, elsewhere.Storage)})
		}
		if q := t.Queues.Lookup(name); q != nil {
			sum = sum.Add(ledger.EstimateUsage(q.StoredSize())).Add(wire.Usage{Memory: int64(len(q.Consumers)) * memoryPerConsumer})
		}
	}
	return sum
}

// waitsOf returns protocol.ExecutionStatus.WaitsFor, and reports whether r has work that waits for nothing but a free handler.
func (t *Table) waitsOf(r *run) (reasons []protocol.WaitReason, isMoving bool) {
	if r.State.HasEnded() {
		if t.waitsForSignals(r) > 0 {
			reasons = append(reasons, protocol.WaitSignal)
		}
		return reasons, false
	}
	isMoving = t.Joins.IsReleasing(r.id)
	for _, name := range r.queues {
		reason, hasWork := t.waitOf(r, name)
		if isMoving = isMoving || hasWork; reason != "" && !slices.Contains(reasons, reason) {
			reasons = append(reasons, reason)
		}
	}
	if t.Signals.AwaitsRoom(r.id) && !slices.Contains(reasons, protocol.WaitRoom) {
		reasons = append(reasons, protocol.WaitRoom)
	}
	if t.Signals.Waits(r.id) > 0 {
		reasons = append(reasons, protocol.WaitSignal)
	}
	return reasons, isMoving
}

// waitOf is like waitsOf for one queue.
func (t *Table) waitOf(r *run, name string) (_ protocol.WaitReason, isMoving bool) {
	q := t.Queues.Lookup(name)
	if q == nil {
		return "", false
	}
	isMoving = q.InFlight()+q.Deciding() > 0 || q.Staged() > 0
	switch gate := q.Gate(); {
	case gate == queue.GateBroker:
		return protocol.WaitBroker, isMoving
	case gate == queue.GateFollowUps && protocol.CodeOf(t.Queues.Shard.RefusalOf(q)) == protocol.CodeQuotaExceeded:
		return protocol.WaitRoom, isMoving
	case max(t.held(name), t.Items.Counts(name).Pending)-int64(q.InFlight()) <= t.countBlocked(r, name):
		return "", isMoving
	case gate == queue.GateRate, gate == queue.GateOpen && q.Limiter.HasThrottledMessages():
		return protocol.WaitRate, true
	case gate.IsFlowControl(), gate == queue.GatePaused, gate == queue.GateWorker:
		return waitReasons[gate], isMoving
	default: // a broker sends the messages that are due, and keeps those that are delayed
		return "", isMoving || t.held(name) > 0
	}
}

// waitReasons omits the gates that only the execution's own progress opens.
var waitReasons = map[queue.Gate]protocol.WaitReason{queue.GatePaused: protocol.WaitPause, queue.GateWorker: protocol.WaitWorker, queue.GateRoom: protocol.WaitRoom}
