package shard

import (
	"errors"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/admin/inspect"
	"github.com/waybill-mq/waybill/services/router/internal/admin/stall"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// wire connects the components to each other and to the open ledger. A component calls those in the
// packages that it imports directly, and the others through interfaces. The shared ones are in package
// shardenv and in queue/components.go. The shard implements those that involve several components.
// Only the shard and the operators' components use the remote component directly; the others use queue.Remote.
func (sh *shard) wire() {
	sh.wireQueues()
	sh.wireReviser()
	sh.wireRouteRates()
	sh.wireRouteConcurrency()
	sh.wireDelivery()
	sh.wireFailure()
	sh.wireTopics()
	sh.wireStalls()
	sh.wireRequests()
	sh.wireControls()
	sh.wireExecutions()
	sh.wireEndings()
	sh.wireBackpressure()
	sh.wireJoins()
	sh.wireItems()
	sh.wireResults()
	sh.wireRemote()
	sh.steps, sh.checker = sh.newSteps(), sh.newChecker()
}

func (sh *shard) wireQueues() {
	sh.stores = stores.Set{
		ShardName: sh.handle.name, Ledger: sh.ledger, Reader: &sh.reader, Loop: sh.handle,
	}
	sh.queues = queue.Table{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Latencies: sh.env.Latencies,
		Conn: sh.env.Conn, Settings: sh.env.Settings, Shard: sh, Tracker: &sh.tracker, Expirer: &sh.expirer,
		Blocks: &sh.blocks,
	}
	sh.backlog = queue.Backlog{Clock: &sh.clock, Tracer: sh.env.Tracer, Stores: &sh.stores, Queues: &sh.queues}
	sh.keys = staging.UniqueKeys{
		Ledger: sh.ledger, Blocks: &sh.blocks, Expirer: &sh.expirer, Queues: &sh.queues, Backlog: &sh.backlog,
		Discard: sh.discardReplaced, Mover: &sh.mover,
	}
	sh.consumers = queue.Consumers{Clock: &sh.clock, Queues: &sh.queues, Listener: sh}
	sh.jobs = queue.JobRouter{
		Clock: &sh.clock, Namespace: sh.env.JobNamespace, Stores: &sh.stores, Queues: &sh.queues, Definitions: sh.env.Definitions,
	}
	sh.selector = queue.Selector{
		Clock: &sh.clock, Namespace: sh.env.JobNamespace, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog,
		Jobs: &sh.jobs, Deliver: sh.deliver, Reject: sh.tracker.Reject,
	}
}

func (sh *shard) wireDelivery() {
	sh.tracker = delivery.Tracker{
		Clock: &sh.clock, Queues: &sh.queues, Backlog: &sh.backlog, Consumers: &sh.consumers,
		Quarantine: &sh.quarantine, OnFailed: func(d *delivery.Delivery) {
			sh.late.OnFailed(d)
			sh.decider.Add(d)
		},
	}
	sh.sender = delivery.Sender{
		ShardName: sh.handle.name, Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger,
		Traces:        delivery.Traces{Tracer: sh.env.Tracer, Stores: &sh.stores, Executions: &sh.executions},
		OutcomePrefix: sh.handle.outcomePrefix, Stores: &sh.stores, Queues: &sh.queues, Tracker: &sh.tracker,
		Quarantine: &sh.quarantine, PayloadLimit: uint32(sh.env.PayloadLimit),
		BuiltinPayloadLimit: uint32(sh.ledger.MaxPayload()), Conn: sh.env.Conn, JoinRoute: sh.joins.RouteOf, JoinResults: sh.joins.CachedPage,
	}
	sh.outcomes = delivery.Outcomes{
		ShardName: sh.handle.name, Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger,
		OutcomePrefix: sh.handle.outcomePrefix, Superseded: sh.env.Superseded, Stores: &sh.stores, Queues: &sh.queues,
		Backlog: &sh.backlog, Consumers: &sh.consumers, Tracker: &sh.tracker, OnAcknowledged: sh.onAcknowledged,
		Emitter: &sh.emitter, Results: &sh.results, RequiresLogin: sh.env.Limits.PerUser,
	}
	sh.auditor = delivery.Auditor{
		ShardName: sh.handle.name, Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues,
		Consumers: &sh.consumers, Tracker: &sh.tracker, Outcomes: &sh.outcomes, Request: sh.requestReport, Conn: sh.env.Conn,
		Workers: sh.env.Workers, Inventory: &sh.inventory,
	}
	sh.recovery = delivery.Recovery{
		Clock: &sh.clock, Queues: &sh.queues, Jobs: &sh.jobs, Auditor: &sh.auditor, Conn: sh.env.Conn, Reader: &sh.reader,
		Loader: sh.ledger,
	}
	sh.quarantine = delivery.Quarantine{Clock: &sh.clock, Log: sh.env.Log, Instance: sh.env.Instance, Queues: &sh.queues, Conn: sh.env.Conn}
	sh.expirer = delivery.Expirer{
		ShardName: sh.handle.name, Clock: &sh.clock, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues,
		Backlog: &sh.backlog, Tracker: &sh.tracker,
	}
	sh.revalidator = delivery.Revalidator{
		Clock: &sh.clock, Stores: &sh.stores, Queues: &sh.queues, Consumers: &sh.consumers, Tracker: &sh.tracker, Lease: sh.handle,
		Auditor: &sh.auditor, Workers: sh.env.Workers, Builtin: sh.env.Builtin,
	}
}

func (sh *shard) wireFailure() {
	sh.decider = failure.Decider{
		ShardName: sh.handle.name, Clock: &sh.clock, Log: sh.env.Log, Queues: &sh.queues, Request: sh.requester(replyKindActions),
		Targets: sh.env.HandoverTargets, Actions: &sh.actions,
	}
	sh.actions = failure.Actions{
		Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog, Tracker: &sh.tracker, Mover: &sh.mover, Blocks: &sh.blocks,
		Diversions: &sh.diversions, Executions: &sh.executions,
	}
	sh.mover = failure.Mover{
		Clock: &sh.clock, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog, Tracer: sh.env.Tracer,
		OnDeadLettered: sh.results.DeadLettered, Targets: sh.env.HandoverTargets, Executions: &sh.executions,
	}
	sh.blocks = failure.Blocks{
		ShardName: sh.handle.name, Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues,
		Request: sh.requester(replyKindDeadLetters), Targets: sh.env.HandoverTargets,
	}
	sh.diversions = failure.Diversions{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog,
		Mover: &sh.mover, Targets: sh.env.HandoverTargets,
	}
	sh.pausedAdmin = failure.PausedAdmin{
		Clock: &sh.clock, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog, Tracker: &sh.tracker,
		Executions: &sh.executions,
	}
}

func (sh *shard) wireTopics() {
	sh.bindings = topic.Bindings{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues, Tracker: &sh.tracker,
		Shard: sh, Workers: sh.env.Workers, Presence: sh.env.Presence,
	}
	sh.orphans = topic.Orphans{
		Clock: &sh.clock, Stores: &sh.stores, Queues: &sh.queues, Bindings: &sh.bindings, Targets: sh.env.HandoverTargets,
		Tracker: &sh.tracker, Mover: &sh.mover,
	}
}

func (sh *shard) wireRemote() {
	sh.remote.Wire(remote.Dependencies{
		Shard: sh, Caller: sh.handle, Lease: sh.handle, Builtin: sh.env.Builtin, Pool: sh.env.Brokers, Clock: &sh.clock,
		Log: sh.env.Log, Ledger: sh.ledger, Reader: &sh.reader, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog,
		Jobs: &sh.jobs, Bindings: &sh.bindings, Stager: &sh.stager, Admission: &sh.admission, Tracker: &sh.tracker,
		Results: &sh.results, Blocks: &sh.blocks, Mover: &sh.mover, Executions: &sh.executions, Items: &sh.items,
		Spare: sh.env.ShardSpare,
	})
}

func (sh *shard) wireStalls() {
	observer := &stall.Observer{
		Clock: &sh.clock, Stores: &sh.remote.Stores, Queues: &sh.queues, Backlog: &sh.backlog, IsOverdue: delivery.IsOverdue,
		Storage: sh.storageState, Depths: sh.env.Depths,
		Emitter: &sh.emitter,
	}
	sh.stalls = stall.Detector{Clock: &sh.clock, Log: sh.env.Log, Threshold: sh.env.StallThreshold, Symptoms: observer.Symptoms}
}

var errLeaseExpired = errors.New("the router cannot renew the shard's lease")

func (sh *shard) storageState() (s stall.Storage) {
	if sh.handle.started.Load() {
		s = stall.Storage{Full: sh.handle.StorageFull(), Err: sh.handle.CommitErr()}
	}
	if s.Err == nil && !sh.handle.HoldsLease() {
		s.Err = errLeaseExpired
	}
	return s
}

func (sh *shard) wireRequests() {
	sh.stager = staging.Stager{
		Clock: &sh.clock, Tracer: sh.env.Tracer, Ledger: sh.ledger, Replier: sh.env.Replier, Stores: &sh.stores,
		Queues: &sh.queues, Jobs: &sh.jobs, Bindings: &sh.bindings, Admission: &sh.admission,
		Receipts: &sh.receipts, Keys: &sh.keys, Once: &sh.onceKeys, Executions: &sh.executions, Shard: sh,
		Pauses: &sh.controls.Pauses,
	}
	sh.admission = staging.Admission{
		Clock: &sh.clock, Ledger: sh.ledger, Limits: sh.env.Limits, Usage: sh.env.Limits.Tracker.Own(sh.handle.name),
		Stores: &sh.stores, Queues: &sh.queues, Items: &sh.items, Executions: &sh.executions, Loads: sh.env.Loads,
	}
	sh.receipts = staging.Receipts{
		Log: sh.env.Log, Stores: &sh.stores, Latencies: sh.env.Latencies, Wake: sh.handle.Wake, Conn: sh.env.Conn,
		Builtin: sh.env.Builtin,
	}
	sh.inspector = inspect.Inspector{
		Clock: &sh.clock, Ledger: sh.ledger, Limits: sh.env.Limits, DepthCache: sh.env.Depths, Stores: &sh.remote.Stores,
		Queues: &sh.queues, Tracker: &sh.tracker, Bindings: &sh.bindings, LedgerCounts: sh.ledgerCounts, Stalls: &sh.stalls,
		Executions: &sh.executions, Pauses: &sh.controls.Pauses,
	}
}

// requestReport requests a worker's in-flight report without waiting. Handle.HandleReport receives
// the reply.
func (sh *shard) requestReport(worker string, now int64, q clientwire.InFlightRequest) error {
	reply := sh.env.WorkerInbox.Subject(workers.Reply{Worker: worker, Shard: sh.handle.name, Requested: now})
	return sh.env.PublishJSON(clientwire.WorkerSubject(worker, clientwire.VerbInFlight), reply, q)
}

// requester returns a function that publishes a request as JSON without waiting.
// Handle.HandleReply receives any reply, with the given kind and the request's detail.
func (sh *shard) requester(kind string) func(subject, detail string, body any) error {
	prefix := sh.env.Inbox + "." + kind + "." + sh.handle.name + "." + sh.handle.replyPrefix
	return func(subject, detail string, body any) error {
		return sh.env.PublishJSON(subject, prefix+detail, body)
	}
}

func (sh *shard) LeaseState() lease.State { return sh.env.Leases.LeaseState(sh.handle.name) }

func (sh *shard) ledgerCounts() shardhost.Counts { return shardhost.LedgerCounts(sh.ledger) }

// OutstandingEntries returns the entries of q that are paused, in flight or awaiting a decision or a unique key,
// and so may return to the queue.
func (sh *shard) OutstandingEntries(q *queue.Queue) []*broker.Entry {
	all := append(sh.keys.Awaiting(q), sh.emitter.Entries(q)...)
	for _, e := range slices.Concat(sh.backlog.PausedIn(q.Name), sh.pausedAdmin.Uncommitted()) {
		if sh.queues.Of(e) == q && !queue.IsScheduled(e) && e.Due != broker.DueKept {
			all = append(all, e)
		}
	}
	if q.InFlight()+q.Deciding() == 0 {
		return all
	}
	for _, d := range slices.Concat(sh.tracker.Deliveries(), sh.decider.Deliveries()) {
		if d.Queue == q {
			all = append(all, d.Entry)
		}
	}
	return all
}
