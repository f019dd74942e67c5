package staging

import (
	"cmp"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// publicationOverhead approximates the memory of a publication, excluding its body.
const publicationOverhead = 512

// Admission enforces the quotas and tracks the shard's size. The size includes staged publishes:
// those that were passed to a store and are not confirmed yet.
type Admission struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Limits     *limits.Enforcer
	Usage      *quota.Shard
	Stores     *stores.Set
	Queues     *queue.Table
	Items      *item.Table
	Executions Executions
	Loads      *ledger.LoadReporter

	depths        map[*queue.Queue]*depthEstimate // of remote queues with a message limit
	stagedEntries int64                           // publishes being committed
	stagedBytes   int64
	hadLargeRuns  bool
	stagedByUser  map[uint32]wire.Usage
	queuedBytes   atomic.Int64 // size of the publishes submitted but not staged yet
	liveEntries   atomic.Int64
	liveBytes     atomic.Int64
}

// Reserve counts a publish of size bytes as submitted, and returns the memory of all submitted
// publishes that are not staged yet. It is safe for concurrent use.
func (ad *Admission) Reserve(size int64) int64 { return ad.queuedBytes.Add(size + publicationOverhead) }

// Unreserve reverses Reserve. It is safe for concurrent use.
func (ad *Admission) Unreserve(size int64) { ad.queuedBytes.Add(-size - publicationOverhead) }

// admit returns QUOTA_EXCEEDED if a publish to the given queues exceeds a quota. A repeat of
// a stored publish is always admitted: it stores nothing, and a refusal would wrongly report that
// the message was not stored. admit returns UNSUPPORTED for a chained publish that needs a remote broker.
func (ad *Admission) admit(p *Publication, to ...*queue.Queue) error {
	if err := checkChain(p, ad.Stores, to); err != nil {
		return err
	}
	err := ad.checkQuotas(p, to)
	if p.isRepeat = (err != nil || len(ad.depths) > 0) && ad.isRepeat(p); p.isRepeat {
		return nil
	}
	return err
}

// isRepeat reports whether a publish with p's deduplication id or publish slot was stored or is being stored.
func (ad *Admission) isRepeat(p *Publication) bool {
	repeat := broker.Publish{Queue: p.Route.Queue, Topic: p.Route.Topic, Dedup: p.Dedup, Slot: p.Slot}
	return repeat.IsDeduplicated() && ad.Stores.DedupStore(repeat, ad.Stores.Builtin).IsDuplicate(repeat)
}

func (ad *Admission) checkQuotas(p *Publication, to []*queue.Queue) error {
	var stored, cost wire.Usage
	var copies int64           // to be stored in the ledger
	var offline []*queue.Queue // whose copies are not charged to the publisher
	for _, q := range to {
		if err := ad.checkQueueLimits(q, p.Size); err != nil {
			return err
		}
		stored = stored.Add(ad.Limits.Tracker.Reported(q.Name))
		if publishStore(ad.Stores, q, p.Due) == ad.Stores.Builtin {
			copies++
			stored, cost = stored.Add(q.StoredUsage()), ledger.EstimateUsage(copies, p.Size)
			if ad.chargesSubscriber(q) {
				offline = append(offline, q)
			}
		}
	}
	if err := ad.checkSubscriberShares(p, offline, stored); err != nil {
		return err
	}
	isTracked := copies == 0 && scope.ExecutionOf(p.Route.Queue) != ""
	if isTracked { // the outbox holds its body only briefly
		stored, cost = stored.Add(pendingUsage(ad.Items.Counts(p.Route.Queue).Pending)), pendingUsage(1)
	}
	if copies > 0 || isTracked {
		if err := ad.checkDedupShare(p); err != nil {
			return err
		}
	} else if ad.Limits.PerUser && p.Route.Queue != "" && ad.Ledger.Queue(p.Route.Queue) == nil {
		cost.Memory = ledger.MemoryPerQueue // the shard keeps the counters of a remote queue
	}
	copies -= int64(len(offline))
	share := ad.ShareOf(p.Message.Publisher, ledger.EstimateUsage(copies, copies*p.Size))
	if err := ad.Usage.Admit(cmp.Or(p.Route.Queue, p.Route.Topic), stored, cost, share); err != nil {
		return err
	}
	return ad.Limits.CheckDisk(p.Size)
}

// pendingUsage returns the usage of the records of n messages on a remote broker.
func pendingUsage(n int64) wire.Usage {
	one := ledger.RecordPending.EstimateUsage(0)
	return wire.Usage{Memory: n * one.Memory, Storage: n * one.Storage}
}

// CheckRedrive returns QUOTA_EXCEEDED if the ledger has no room for a redriven message of a queue.
func (ad *Admission) CheckRedrive(queueName string) error {
	if err := ad.Limits.CheckDisk(0); err != nil {
		return err
	}
	return ad.Usage.Admit(queueName, ad.Limits.Tracker.Reported(queueName), ledger.EstimateUsage(1, 0), quota.Share{})
}

// CheckSpill returns QUOTA_EXCEEDED unless the mesh has ample room to take over n messages of q, which
// have size bytes in total, from a remote broker.
func (ad *Admission) CheckSpill(q *queue.Queue, n, size int64) error {
	messages, bytes := q.StoredSize()
	return ad.Limits.CheckSpare(ad.Limits.Tracker.Reported(q.Name).Add(ledger.EstimateUsage(messages+n, bytes+size)), bytes, n, size)
}

// ShareOf returns a user's account in the whole mesh after cost is added, or the zero Share if no share applies.
func (ad *Admission) ShareOf(user string, cost wire.Usage) quota.Share {
	if !ad.Limits.PerUser || user == "" {
		return quota.Share{}
	}
	owner := message.PublisherHash(user)
	inShard := ad.Ledger.AccountUsage(owner, ad.Clock.Wall).Add(ad.stagedByUser[owner])
	return quota.Share{User: user, Usage: ad.Usage.UsageElsewhere(owner).Add(inShard).Add(cost)}
}

// Fullness returns how full the quotas are for the user of an execution, whose publishes are refused at 1.
func (ad *Admission) Fullness(execution string) float64 {
	return ad.Limits.Fullness(ad.ShareOf(ad.Executions.UserOf(execution), wire.Usage{}))
}

// RoomForRuns implements room.Quotas.
func (ad *Admission) RoomForRuns(user string, held wire.Usage) quota.RunRoom {
	return ad.Limits.Tracker.RoomForRuns(ad.ShareOf(user, wire.Usage{}), held)
}

// ExchangeRuns implements room.Quotas. Other routers learn of the runs without delay once they hold a noticeable part of a quota.
func (ad *Admission) ExchangeRuns(own []wire.RunLoad) []*wire.RunLoad {
	const largeRatio = 1.0 / 128
	var total wire.Usage
	for i := range own {
		total = total.Add(own[i].Total())
	}
	all, isLarge := ad.Usage.ExchangeRuns(own), ad.Limits.QuotaRatio(total) >= largeRatio
	if isLarge || ad.hadLargeRuns {
		ad.Loads.Trigger()
	}
	ad.hadLargeRuns = isLarge
	return all
}

// checkDedupShare returns LIMIT_EXCEEDED if p has a deduplication id for which its user has no room.
func (ad *Admission) checkDedupShare(p *Publication) error {
	if p.Dedup == "" || !ad.Limits.PerUser {
		return nil
	}
	return ad.Ledger.CheckDedupShare(p.Message.Account())
}

// addStagedForUser adds copies of p, or removes them if the number is negative, in the uncommitted
// publishes of p's user.
func (ad *Admission) addStagedForUser(p *Publication, copies int64) {
	if !ad.Limits.PerUser {
		return
	}
	if ad.stagedByUser == nil {
		ad.stagedByUser = make(map[uint32]wire.Usage)
	}
	user := p.Message.Account()
	if usage := ad.stagedByUser[user].Add(ledger.EstimateUsage(copies, copies*p.Size)); usage != (wire.Usage{}) {
		ad.stagedByUser[user] = usage
	} else {
		delete(ad.stagedByUser, user)
	}
}

func (ad *Admission) checkQueueLimits(q *queue.Queue, size int64) error {
	messages, bytes := q.StoredSize()
	otherMessages, otherBytes := ad.sizeElsewhere(q)
	return ad.Limits.Limits.CheckQueue(q.Name, messages+otherMessages, bytes+otherBytes, size)
}

// sizeElsewhere returns what counts toward q's limits in addition to q.StoredSize: its messages in the retry service
// and on its remote broker.
func (ad *Admission) sizeElsewhere(q *queue.Queue) (messages, bytes int64) {
	messages, bytes = ad.Queues.Delayed.Of(q.Name)
	if ad.Limits.Limits.QueueMessages > 0 && q.IsRemote() && ad.Queues.Lookup(q.Name) != nil {
		messages += ad.remoteDepth(q)
	}
	return messages, bytes
}

// remoteDepth estimates the depth of a remote queue without its staged publishes, and starts a poll if one is due.
func (ad *Admission) remoteDepth(q *queue.Queue) int64 {
	if ad.depths == nil {
		ad.depths = make(map[*queue.Queue]*depthEstimate)
	}
	e := ad.depths[q]
	if e == nil {
		e = new(depthEstimate)
		ad.depths[q] = e
	}
	unconfirmed := q.Staged() - e.scheduled
	if e.startPoll(ad.Clock.Now, unconfirmed) {
		ad.Queues.Remote.QueryDepth(q, func(d driver.Depth, err error) {
			e.finishPoll(ad.Clock.Now, d.Ready+d.Delayed+int64(q.RemoteEntryCount()), err)
		})
	}
	return e.messages - unconfirmed
}

// Forget drops the depth estimate of a deleted queue.
func (ad *Admission) Forget(q *queue.Queue) { delete(ad.depths, q) }

// addStaged adds (sign 1) or removes (sign -1) a publish in the counts of uncommitted publishes, which count
// toward the limits. Each queue counts a message and its bytes, but the shard counts a shared body only once.
func (ad *Admission) addStaged(p *Publication, sign int64, to ...*queue.Queue) {
	for _, q := range to {
		q.AddStaged(sign, sign*p.Size)
		switch e := ad.depths[q]; {
		case e == nil:
		case p.Due > 0:
			e.scheduled = max(0, e.scheduled+sign) // the publish may be older than the estimate
		case sign > 0 && !p.isRepeat:
			e.admit()
		}
	}
	n := sign * int64(len(to))
	ad.addStagedForUser(p, n)
	ad.stagedEntries += n
	ad.stagedBytes += sign * p.Size
}

// retract removes a rejected publish from the depth estimates, because polls cannot correct them while a broker is
// stalled. If the broker has stored p after all, a later poll counts it.
func (ad *Admission) retract(p *Publication, from ...*queue.Queue) {
	for _, q := range from {
		if e := ad.depths[q]; e != nil && p.Due == 0 && !p.isRepeat {
			e.messages = max(0, e.messages-1)
		}
	}
}

// PublishGauges updates the size counters that other goroutines read.
func (ad *Admission) PublishGauges() {
	messages, bytes := ad.Ledger.Live()
	ad.liveEntries.Store(messages + ad.stagedEntries)
	ad.liveBytes.Store(bytes + ad.Ledger.RetainedBytes() + ad.stagedBytes)
	ad.Usage.Set(ad.Ledger.Usage(ad.Clock.Wall).Add(ledger.EstimateUsage(ad.stagedEntries, ad.stagedBytes)))
}

// Load returns the messages and bytes in the shard's ledger, including staged publishes. It is safe
// for concurrent use.
func (ad *Admission) Load() (messages, bytes int64) {
	return ad.liveEntries.Load(), ad.liveBytes.Load()
}

// Close makes Load report an empty shard.
func (ad *Admission) Close() {
	ad.liveBytes.Store(0)
	ad.liveEntries.Store(0)
}
