package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// An execution is exact if the shard's ledger accounts for each of its items. That needs format.Joins from its start, and
// the builtin broker. An execution is pinned once it relies on that, and then never uses a remote broker.

// workingRecords lists the kinds of records that an execution no longer needs once it has a summary.
var workingRecords = []ledger.RecordKind{
	ledger.RecordHeld, ledger.RecordResult, ledger.RecordSkipCount,
	ledger.RecordAbsence, ledger.RecordFailure, ledger.RecordSkip, ledger.RecordOnce,
}

// IsExact reports whether a queue belongs to an exact execution.
func (t *Table) IsExact(queueName string) bool {
	r := t.of(queueName)
	return r != nil && t.isExact(r)
}

func (t *Table) isExact(r *run) bool {
	return r.Pinned || r.Exact && (len(t.Stores.Remotes) == 0 || !slices.ContainsFunc(r.queues, t.Stores.IsOnRemote))
}

// adoptJoinsLevel raises the level of a router that has not yet learned of a finalization which the shard's previous
// owner has used. It would otherwise store follow-ups outside their joins, and refuse results.
func (t *Table) adoptJoinsLevel() {
	for _, f := range t.Gate.Build().Features {
		if f.Feature == format.Joins && t.Gate.Level() < f.Level {
			t.Gate.Set(f.Level)
		}
	}
}

// RequireExact returns UNSUPPORTED unless an execution, which may be new, can be pinned and can store messages in the
// given queues. feature is a plural, such as "joins".
func (t *Table) RequireExact(id, feature string, queueNames ...string) error {
	return t.requireExact(t.lookup(id), feature, queueNames...)
}

func (t *Table) requireExact(r *run, feature string, queueNames ...string) error {
	if err := t.Gate.Require(format.Joins); err != nil {
		return err
	}
	if !r.Pinned {
		queueNames = slices.Concat(queueNames, r.queues)
	}
	for _, name := range queueNames {
		if broker := t.remoteBrokerOf(r, name); broker != "" {
			return protocol.Errorf(protocol.CodeUnsupported, "%s need the builtin broker, but queue %s is on broker %s: place all routes of the execution on builtin", feature, name, broker)
		}
	}
	if r.State != "" && !r.Exact {
		return protocol.Errorf(protocol.CodeUnsupported, "%s are not available in execution %s, which began before the upgrade of the mesh was finalized, or has used a remote broker: use a new execution on builtin", feature, r.id)
	}
	return nil
}

// remoteBrokerOf returns the name of the remote broker that has or would get messages of r's queue, or "".
func (t *Table) remoteBrokerOf(r *run, queueName string) string {
	if r.Pinned && (t.Ledger.Queue(queueName) != nil || t.held(queueName) > 0 || t.Joins.HasHeld(queueName)) {
		return "" // a route that is in use stays on builtin when the placement changes
	}
	if remote := t.Stores.Active(t.Stores.Placement.Routing.BrokerForQueue(queueName)); remote != nil {
		return remote.Name()
	}
	if r.Pinned {
		return ""
	}
	return t.brokerOf(queueName)
}

// CheckBroker returns UNSUPPORTED if a queue is routed to a remote broker, and its execution is pinned.
func (t *Table) CheckBroker(queueName string) error {
	if len(t.Stores.Remotes) == 0 || !t.IsPinned(queueName) {
		return nil
	}
	return t.RequireExact(scope.ExecutionOf(queueName), "start requests, joins, skips and once keys", queueName)
}

// Pin stages that an execution relies on being exact. RequireExact must have succeeded.
func (t *Table) Pin(id string) {
	if r := t.lookup(id); !r.Pinned {
		t.pin(r)
		t.put(r)
	}
}

// pin is like Pin, but leaves it to the caller to stage r.
func (t *Table) pin(r *run) {
	t.open(r)
	r.Pinned = true
}

// IsPinned reports whether a queue belongs to a pinned execution.
func (t *Table) IsPinned(queueName string) bool {
	id := scope.ExecutionOf(queueName)
	return id != "" && t.lookup(id).Pinned
}

// IsDiscarding reports whether an execution is cancelled, abandoned or summarized, even if that is not committed yet.
func (t *Table) IsDiscarding(id string) bool {
	r := t.lookup(id)
	return r.State == protocol.ExecutionCancelled || r.Abandoned || r.Summary != nil
}

// noteBroker stages that r is no longer exact if one of its queues is on a remote broker. The placement counts too, because
// a scheduled message reaches its broker only when it is due.
func (t *Table) noteBroker(r *run, queueName string) {
	if r == nil || !r.Exact || r.Pinned || len(t.Stores.Remotes) == 0 {
		return
	}
	if t.Stores.IsOnRemote(queueName) || t.remoteBrokerOf(r, queueName) != "" {
		r.Exact = false
		t.put(r)
	}
}

// abandonDamagedJoins abandons the executions with joins if the ledger has lost commits, which could have held any of
// their results.
func (t *Table) abandonDamagedJoins() {
	if !t.Ledger.HasAcceptedLoss() {
		return
	}
	ids := slices.Collect(t.Joins.Executions())
	for id, r := range t.active {
		if r.HasFinal {
			ids = append(ids, id)
		}
	}
	for _, id := range ids {
		t.activate(t.lookup(id))
		t.Abandon(scope.ScopedName(id, ""))
	}
}

func (t *Table) hasWorkingRecords(r *run) bool {
	return t.Ledger.RecordUsage(r.id, workingRecords...).Memory > 0
}
