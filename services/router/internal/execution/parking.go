package execution

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// parking holds the running executions that only await signals. There can be very many, and each would otherwise take more
// memory than the quotas count for it. A parked execution has no timer, and only the ledger has its record. Any event or request
// makes it active again, until its next check.
type parking struct {
	*Env

	runs map[string]parkedRun
}

// parkedRun is the part of a run that its record lacks, and its start and labels for listings.
type parkedRun struct {
	queues, reserved nameSet
	version          uint64
	started          int64
	labels           string
	isLocal          bool
}

// park adds r, whose messages c has counted, unless r needs its memory. If it returns true, r must not stay active.
func (p *parking) park(r *run, c *snapshot) bool {
	isWaiting := r.State == protocol.ExecutionRunning && c.waits > 0 && c.isQuiet() && c.active() == 0
	isInUse := r.isDue || r.isQuerying || r.changed != nil || r.skips > 0 || r.hasUnsavedTimings || r.hasLeftovers ||
		slices.ContainsFunc(r.queues, func(name string) bool { return p.Queues.Lookup(name) != nil })
	if !isWaiting || isInUse {
		return false
	}
	if record, _ := json.Marshal(&r.ExecutionRecord); !bytes.Equal(record, p.Ledger.Metadata(wire.ExecutionKeyPrefix+r.id)) { //nolint:errchkjson // see Table.put
		return false
	}
	if p.runs == nil {
		p.runs = make(map[string]parkedRun)
	}
	p.runs[r.id] = parkedRun{r.queues, r.reserved, r.version, r.Started, r.Labels, r.isLocal}
	return true
}

// outline returns a parked execution with a record that has only its state and its start, or nil.
func (p *parking) outline(id string) *run {
	parked, ok := p.runs[id]
	if !ok {
		return nil
	}
	return &run{
		id: id, queues: parked.queues, reserved: parked.reserved, version: parked.version, isLocal: parked.isLocal,
		State: protocol.ExecutionRunning, Started: parked.started,
	}
}

// take is like outline, but also removes the execution.
func (p *parking) take(id string) *run {
	r := p.outline(id)
	if r == nil {
		return nil
	}
	delete(p.runs, id)
	if len(p.runs) == 0 {
		p.runs = nil // a map never shrinks
	}
	return r
}
