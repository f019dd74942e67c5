package staging

import (
	"cmp"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/limits"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// publicationOverhead approximates the memory of a publication, excluding its body.
const publicationOverhead = 512

// Admission enforces the quotas and tracks the shard's size. The size includes staged publishes:
// those that were passed to a store and are not confirmed yet.
type Admission struct {
	Clock  *clock.Tick
	Ledger Ledger
	Limits *limits.Enforcer
	Usage  *quota.Shard
	Stores *stores.Set
	Queues *queue.Table

	depths        map[*queue.Queue]*depthEstimate // of remote queues with a message limit
	stagedEntries int64                           // publishes being committed
	stagedBytes   int64
	stagedByUser  map[string]wire.Usage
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
// the message was not stored.
func (ad *Admission) admit(p *Publication, to ...*queue.Queue) error {
	err := ad.checkQuotas(p, to)
	if err != nil && ad.isRepeat(p) {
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
	var copies int64 // to be stored in the ledger
	for _, q := range to {
		if err := ad.checkQueueLimits(q, p.Size); err != nil {
			return err
		}
		stored = stored.Add(ad.Limits.Tracker.Reported(q.Name))
		if publishStore(ad.Stores, q, p.Due) == ad.Stores.Builtin {
			copies++
			stored, cost = stored.Add(ledger.EstimateUsage(q.StoredSize())), ledger.EstimateUsage(copies, p.Size)
		}
	}
	if err := ad.Usage.Admit(cmp.Or(p.Route.Queue, p.Route.Topic), stored, cost, ad.shareOf(p, copies)); err != nil {
		return err
	}
	return ad.Limits.CheckMesh(int64(len(to)), p.Size)
}

// CheckImport returns QUOTA_EXCEEDED if the mesh has no room for n more dead letters of a queue, which
// have size bytes in total.
func (ad *Admission) CheckImport(queueName string, n, size int64) error {
	if err := ad.Limits.CheckMesh(n, size); err != nil {
		return err
	}
	return ad.Usage.Admit(queueName, ad.Limits.Tracker.Reported(queueName), ledger.EstimateUsage(n, size), quota.Share{})
}

// CheckSpill returns QUOTA_EXCEEDED unless the mesh has ample room to take over n messages of q, which
// have size bytes in total, from a remote broker.
func (ad *Admission) CheckSpill(q *queue.Queue, n, size int64) error {
	messages, bytes := q.StoredSize()
	return ad.Limits.CheckSpare(ad.Limits.Tracker.Reported(q.Name).Add(ledger.EstimateUsage(messages+n, bytes+size)), bytes, n, size)
}

// shareOf returns the backlog that p's user would have with the given number of copies of p in the
// ledger. It returns the zero Share if p has no user or stores nothing in the ledger.
func (ad *Admission) shareOf(p *Publication, copies int64) quota.Share {
	user := p.Message.Publisher
	if !ad.Limits.PerUser || user == "" || copies == 0 {
		return quota.Share{}
	}
	return quota.Share{User: user, Usage: ad.usageOf(user).Add(ledger.EstimateUsage(copies, copies*p.Size))}
}

// usageOf returns a user's backlog in the whole mesh, or zero if no share of the quotas applies.
func (ad *Admission) usageOf(user string) wire.Usage {
	if !ad.Limits.PerUser || user == "" {
		return wire.Usage{}
	}
	hash := message.PublisherHash(user)
	return ad.Usage.UsageElsewhere(hash).Add(ad.Ledger.PublisherUsage(hash)).Add(ad.stagedByUser[user])
}

// addStagedForUser adds copies of p, or removes them if the number is negative, in the uncommitted
// publishes of p's user.
func (ad *Admission) addStagedForUser(p *Publication, copies int64) {
	if !ad.Limits.PerUser {
		return
	}
	if ad.stagedByUser == nil {
		ad.stagedByUser = make(map[string]wire.Usage)
	}
	user := p.Message.Publisher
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
		ad.Stores.QueryDepth(q.Remote(), q.Name, func(d driver.Depth, err error) {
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
		case sign > 0:
			e.admit()
		}
	}
	n := sign * int64(len(to))
	ad.addStagedForUser(p, n)
	ad.liveEntries.Add(n)
	ad.liveBytes.Add(sign * p.Size)
	ad.stagedEntries += n
	ad.stagedBytes += sign * p.Size
}

// PublishGauges updates the size counters that other goroutines read.
func (ad *Admission) PublishGauges() {
	messages, bytes := ad.Ledger.Live()
	ad.liveEntries.Store(messages + ad.stagedEntries)
	ad.liveBytes.Store(bytes + ad.stagedBytes)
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
