// Package progress defines the reports with which shards let the registry determine whether an execution
// has finished. Decision 36 describes the algorithm.
package progress

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Verb is the request for the report of a router, retry or DLQ shard: Request → Report.
const Verb = "progress"

const maxWarnings = 10

// Request selects the execution of a Report.
type Request struct {
	Execution string `json:"execution"`
}

// Report describes an execution's messages in one shard, or the sum over several shards. Execution and
// Finished are unset.
type Report struct {
	protocol.ExecutionStatus

	// Epoch increases when a shard gets a new owner.
	Epoch uint64 `json:"epoch"`
	// Changes increases, within an epoch, whenever a message enters or leaves one of the execution's queues.
	Changes uint64 `json:"changes"`
}

// IsIdle reports whether the report is complete and counts only dead letters.
func (r *Report) IsIdle() bool { return r.Pending() == 0 && r.PartialReason == "" }

// AddDead adds n dead letters of a queue.
func (r *Report) AddDead(queue string, n int64) {
	r.Dead += n
	r.addByQueue(queue, n)
}

func (r *Report) addByQueue(queue string, n int64) {
	if n == 0 {
		return
	}
	if r.DeadByQueue == nil {
		r.DeadByQueue = map[string]int64{}
	}
	r.DeadByQueue[queue] += n
}

// Add adds the report of another shard.
func (r *Report) Add(other *Report) {
	r.Ready += other.Ready
	r.InFlight += other.InFlight
	r.Delayed += other.Delayed
	r.InHandover += other.InHandover
	r.Dead += other.Dead
	r.Epoch += other.Epoch
	r.Changes += other.Changes
	r.PartialReason = cmp.Or(r.PartialReason, other.PartialReason)
	r.Warnings = append(r.Warnings, other.Warnings...)
	for queue, n := range other.DeadByQueue {
		r.addByQueue(queue, n)
	}
}

// Trim limits the size of the report. It keeps the warnings and queues that sort first, so that
// consecutive reports list the same ones.
func (r *Report) Trim() {
	slices.Sort(r.Warnings)
	r.Warnings = r.Warnings[:min(len(r.Warnings), maxWarnings)]
	queues := slices.Sorted(maps.Keys(r.DeadByQueue))
	for _, queue := range queues[min(len(queues), protocol.MaxDeadByQueue):] {
		delete(r.DeadByQueue, queue)
	}
}
