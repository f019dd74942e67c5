package backup

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	// executionRecordLevel is the first format level at which a router shard stores the state of an execution.
	executionRecordLevel = 4
	// oldExecutionPrefix, followed by an id, was the subject of a closed execution's record in the registry.
	oldExecutionPrefix = "$KV." + layout.RegistryBucket + ".execution."

	statePurged, stateClosed, stateDeleted = "purged", "closed", "deleted"
)

// oldExecutions derives execution records from a backup below executionRecordLevel. For any other backup it is nil,
// and addQueue and store change nothing.
type oldExecutions struct {
	began time.Time // of the backup; it replaces the times that were not stored
	byID  map[string]oldExecution
}

// oldExecution is the registry's record of an execution. It is zero for an open one.
type oldExecution struct {
	State    string    `json:"state"`
	ClosedAt time.Time `json:"closed_at"`
}

// addRecord applies the next revision of a registry record.
func (x *oldExecutions) addRecord(id string, value []byte) error {
	if len(value) == 0 {
		delete(x.byID, id)
		return nil
	}
	var e oldExecution
	if err := json.Unmarshal(value, &e); err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the record of execution %.200q is unreadable (%v): use another backup", id, err)
	}
	x.byID[id] = e
	return nil
}

// addTombstone applies a shard's copy of a record. The registry takes precedence, because a backup reads it later.
func (x *oldExecutions) addTombstone(id string, value []byte) error {
	var tombstone struct {
		Purged bool  `json:"purged"`
		Until  int64 `json:"until"`
	}
	switch err := json.Unmarshal(value, &tombstone); {
	case err != nil, x.byID[id].State != "", tombstone.Until != 0: // only a deleted execution's tombstone expires
		return err
	case tombstone.Purged:
		x.byID[id] = oldExecution{statePurged, x.began}
	default:
		x.byID[id] = oldExecution{stateClosed, x.began}
	}
	return nil
}

// addQueue records the execution of a queue that has had a message, and returns the name for the queue's counters.
// Under their own name, the counters of a deleted execution would open it again.
func (x *oldExecutions) addQueue(q *ledger.QueueAudit) string {
	id := scope.ExecutionOf(q.Name)
	if x == nil || id == "" || ledger.TotalIn(&q.Counters) == 0 {
		return q.Name
	}
	e := x.byID[id]
	if e.State == stateDeleted {
		if q.Owned+q.InHandover == 0 {
			return scope.AggregateName(q.Name)
		}
		e.State = stateClosed // it was deleted during the backup
	}
	x.byID[id] = e
	return q.Name
}

// store writes the records. It omits deleted executions, whose outcomes are unknown.
func (x *oldExecutions) store(ledgers *ledger.Resharder) error {
	if x == nil {
		return nil
	}
	for id, e := range x.byID {
		at := cmp.Or(e.ClosedAt, x.began).UnixMilli()
		r := wire.ExecutionRecord{State: protocol.ExecutionOpen, Started: at, Elsewhere: true}
		switch e.State {
		case stateDeleted:
			continue
		case stateClosed:
			r.State, r.Closed = protocol.ExecutionClosed, at
		case statePurged:
			r.State, r.Closed, r.Ended = protocol.ExecutionCancelled, at, at
		}
		value, err := json.Marshal(&r)
		if err != nil {
			return err
		}
		ledgers.PutMetadata(ledgers.Target(routerService, scope.ScopedName(id, "")), wire.ExecutionKeyPrefix+id, value)
	}
	return nil
}
