package shard

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/jobend"
	"github.com/waybill-mq/waybill/services/router/internal/execution/endjob"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
)

func (sh *shard) wireEndings() {
	sh.inventory = delivery.Inventory{Clock: &sh.clock, Queues: &sh.queues, Consumers: &sh.consumers, Auditor: &sh.auditor, Conn: sh.env.Conn}
	sh.endJobs = endjob.Table{Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Reader: &sh.reader, Shard: endJobShard{sh}}
	sh.jobEnds = jobend.Reporter{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, StoreJob: endJobShard{sh}.StoreJob, CauseOf: sh.items.CauseOf,
	}
	sh.notices = failure.Notices{Clock: &sh.clock, Conn: sh.env.Conn, WorkerOf: sh.env.Workers.OfApplication}
	sh.backlog.JobEnds, sh.mover.Notices = &sh.jobEnds, &sh.notices
}

// openEndings must follow the restoration of the executions.
func (sh *shard) openEndings() {
	if isHolding := sh.endJobs.Open(); isHolding || sh.executions.HasActive() {
		sh.inventory.Begin()
	}
}

// endJobShard implements endjob.Shard.
type endJobShard struct{ *shard }

func (sh endJobShard) MayHaveHandlers(id string) bool {
	if sh.tracker.Strays.Count(id) > 0 {
		return true
	}
	if !sh.inventory.IsActive() {
		return false
	}
	applications, isInherited := sh.executions.InheritedApplications(id)
	return isInherited && !sh.inventory.Covers(applications)
}

func (sh endJobShard) HandlerChanges() uint64 {
	return sh.tracker.Strays.Changes() + sh.inventory.Changes()
}

func (sh endJobShard) StoreJob(name string, m *message.Message) error {
	named, _ := scope.NamedQueue(name)
	meta := message.Meta{Queue: name, Attempt: 1}
	if d, err := sh.env.Definitions.Get(named); err == nil && d.DelayMs.Value > 0 {
		meta.Due = sh.clock.Wall + d.DelayMs.Value*int64(time.Millisecond)
	}
	return sh.ledger.Accept(m, []message.Meta{meta}, nil, nil)
}

// readJobsWithEnds purges a named queue that is about to be deleted on its remote broker, if it may have jobs that must
// report their ends. It returns the number of discarded jobs.
func (o *Handle) readJobsWithEnds(ctx context.Context, name string) (int64, error) {
	isUsed, err := queryShard(ctx, o, func(sh *shard) bool { return sh.jobEnds.IsUsed(name) && sh.stores.IsOnRemote(name) })
	if !isUsed {
		return 0, err
	}
	purged, err := o.shard.controls.Purger.Purge(ctx, wire.QueuePurgeRequest{Queue: name})
	return purged.Ready, err
}
