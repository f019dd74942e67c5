package router

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// admitPublish returns QUOTA_EXCEEDED if a publish to the given queues exceeds a quota. A repeat of
// a stored publish is always admitted: it stores nothing, and a refusal would wrongly report that
// the message was not stored.
func (sh *shard) admitPublish(p *publication, to ...*queue) error {
	err := sh.checkQuotas(p, to)
	if err == nil || p.Dedup == "" {
		return err
	}
	repeat := broker.Publish{Queue: p.Route.Queue, Topic: p.Route.Topic, Dedup: p.Dedup}
	if sh.dedupStore(repeat, sh.store).IsDuplicate(repeat) {
		return nil
	}
	return err
}

func (sh *shard) checkQuotas(p *publication, to []*queue) error {
	var stored, cost protocol.Usage
	var copies int64 // to be stored in the ledger
	for _, q := range to {
		if err := sh.checkQueueLimits(q, p.Size); err != nil {
			return err
		}
		stored = stored.Add(sh.env.limits.Tracker.Reported(q.name))
		if q.publishStore(p.Due) == broker.Store(sh.store) {
			copies++
			stored, cost = stored.Add(ledger.EstimateUsage(q.storedSize())), ledger.EstimateUsage(copies, p.Size)
		}
	}
	if err := sh.usage.Admit(cmp.Or(p.Route.Queue, p.Route.Topic), stored, cost); err != nil {
		return err
	}
	return sh.env.limits.CheckMesh(int64(len(to)), p.Size)
}

func (sh *shard) checkQueueLimits(q *queue, size int64) error {
	lim := sh.env.limits.Limits
	messages, bytes := q.storedSize()
	if lim.QueueMessages > 0 && q.isRemote() {
		messages += sh.remoteDepth(q) - q.staged
	}
	if err := lim.CheckQueue(q.name, messages, bytes, size); err != nil {
		return err
	}
	if q.depth != nil {
		q.depth.admit()
	}
	return nil
}

// remoteDepth estimates the depth of a remote queue and starts a poll if one is due.
func (sh *shard) remoteDepth(q *queue) int64 {
	if q.depth == nil {
		q.depth = &depthEstimate{}
	}
	e := q.depth
	if e.startPoll(sh.now, q.staged) {
		sh.queryDepth(q.remote(), q.name, func(d driver.Depth, err error) {
			e.finishPoll(sh.now, d.Ready+int64(q.remoteEntryCount()), err)
		})
	}
	return e.messages
}
