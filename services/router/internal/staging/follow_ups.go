package staging

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// largeBacklogRatio is the part of a quota from which a queue has enough work that follow-ups can wait for it to drain.
const largeBacklogRatio = 1.0 / 1024

// FollowUps describes the follow-ups of one acknowledgment.
type FollowUps struct {
	Parent       *broker.Entry
	User         string           // who is charged
	Targets      map[string]int64 // number of messages by queue
	Count, Bytes int64
	IsScheduled  bool // one of them has a due time, so the mesh stores it for any broker
	HasOnceKeys  bool
	HasRoom      bool  // the scheduler of runs counts them, and has admitted them
	ResultBytes  int64 // of the parent's result, if a join or the execution keeps it
}

// AdmitFollowUps returns QUOTA_EXCEEDED if the reserve for follow-ups is used up. That depends on the usage before
// the follow-ups of an acknowledgment, which are admitted together.
func (st *Stager) AdmitFollowUps(f *FollowUps) error {
	ad, allowance, addsEntry, addsRecord := st.Admission, quota.IdleReserve, f.IsScheduled, f.ResultBytes > 0
	if f.Count == 0 {
		return ad.Limits.CheckStorageReserve(allowance, wire.Usage{}, ad.ShareOf(f.User, wire.Usage{}), f.ResultBytes)
	}
	var held wire.Usage
	for name := range f.Targets {
		q := st.Queues.GetOrTemporary(name)
		addsEntry, addsRecord = addsEntry || !q.IsRemote(), addsRecord || commitsFirst(q)
		messages, bytes := q.StoredSize()
		if q.Stored == f.Parent.Queue {
			messages, bytes = messages-1, bytes-int64(f.Parent.Size)
		}
		pending := ad.Items.Counts(name).Pending
		if name == f.Parent.Queue.Name {
			pending = max(0, pending-1)
		}
		if held = held.Add(ledger.EstimateUsage(messages, bytes)).Add(pendingUsage(pending)); messages+pending > 0 && !f.HasRoom {
			allowance = quota.Reserve
		}
		otherMessages, otherBytes := ad.sizeElsewhere(q)
		replacesParent := name == f.Parent.Queue.Name && f.Targets[name] == 1
		if err := ad.Limits.Limits.CheckQueueReserve(float64(quota.Reserve), name, messages+otherMessages, bytes+otherBytes); err != nil && !replacesParent {
			return err
		}
	}
	retainsMore := f.ResultBytes > 0 || f.HasOnceKeys
	fitsParent := !addsEntry || f.Bytes <= int64(f.Parent.Size) && !stores.IsRemote(f.Parent)
	if !addsEntry && !addsRecord || f.Count == 1 && fitsParent && !retainsMore {
		return nil // the backlog of the mesh does not grow
	}
	return st.checkReserve(f, allowance, held)
}

// checkReserve checks f against the memory and storage quotas. held is the current usage of its targets.
func (st *Stager) checkReserve(f *FollowUps, allowance quota.Allowance, held wire.Usage) error {
	ad := st.Admission
	share := ad.ShareOf(f.User, wire.Usage{})
	if allowance == quota.Reserve {
		if memory, storage := ad.Limits.Tracker.RatiosFor(held, share); max(memory, storage) >= 1 && st.canAwaitTarget(f) {
			allowance = quota.NoReserve
		}
	}
	return ad.Limits.CheckReserve(allowance, held, share, f.Bytes+f.ResultBytes)
}

// canAwaitTarget reports whether a target of f has a large backlog that drains without f's parent. Such follow-ups need
// no reserve, and would only take the room of other executions.
func (st *Stager) canAwaitTarget(f *FollowUps) bool {
	for name := range f.Targets {
		backlog := ledger.EstimateUsage(st.Queues.GetOrTemporary(name).StoredSize()).Add(pendingUsage(st.Admission.Items.Counts(name).Pending))
		if st.Admission.Limits.QuotaRatio(backlog) >= largeBacklogRatio && !st.Executions.Feeds(name, f.Parent.Queue.Name) {
			return true
		}
	}
	return false
}

// MustWait reports whether the follow-ups must wait for the commit of a queue's migration to another broker,
// or for a change of its ordering.
func (st *Stager) MustWait(f *FollowUps) bool {
	for name := range f.Targets {
		if st.Queues.Fences.Blocks(name) || len(st.Stores.Remotes) > 0 && st.isFlushingOutbox(st.Queues.Lookup(name)) {
			return true
		}
	}
	return st.Queues.UncommittedMigrations > 0
}

var errOriginalUnconfirmed = protocol.Errorf(protocol.CodeUnavailable, "the broker has not yet confirmed an earlier publish with the same deduplication id")

// CheckFollowUp returns the error with which StoreFollowUp would refuse p now. Otherwise it returns the size that p
// would have in the ledger.
func (st *Stager) CheckFollowUp(p *Publication) (size int, err error) {
	p.isFollowUp = true
	return st.checkAtomic(p)
}

// checkAtomic is like CheckFollowUp for any publish that shares its commit with other changes.
func (st *Stager) checkAtomic(p *Publication) (size int, err error) {
	q := st.Queues.GetOrCreate(p.Route.Queue)
	if err := cmp.Or(st.checkSupport(p, q), st.checkKeyOrder(p, q)); err != nil {
		return 0, err
	}
	defer func(due int64) { p.Due = due }(p.Due) // a repeated check must not mistake the option delay_ms for a scheduled message
	out := st.prepare(p, q)
	usesOutbox := st.usesOutbox(p, q, &out)
	if p.currentStore != st.Stores.Builtin && !usesOutbox { // p repeats an oversized publish, and must not bypass the outbox too
		if st.Shard.LeaseState() != lease.Held {
			return 0, publish.ErrNoLease
		}
		out.Refusal = errOriginalUnconfirmed
	} else if err := st.Admission.checkDedupShare(p); err != nil && !st.Admission.isRepeat(p) {
		return 0, err
	}
	switch {
	case st.revocableOriginal(&out) != nil:
		err = errOriginalUnconfirmed
	case usesOutbox:
		size, err = st.checkOutbox(q, out)
	default:
		size, err = check(p.currentStore, out)
	}
	if p.OnceKey != "" {
		size += OnceKeySize(q.Name)
	}
	return size, err
}

// StoreFollowUp passes p to its store without checking the quotas.
func (st *Stager) StoreFollowUp(p *Publication) error {
	q := st.Queues.GetOrCreate(p.Route.Queue)
	if st.isSuppressed(p) {
		st.Queues.Count(q, ledger.Deduplicated)
		return nil
	}
	if p.Unique != nil {
		if kept, err := st.checkKey(p); kept || err != nil {
			return err
		}
	}
	if p.OnceKey != "" { // the caller's commit has room for both
		return st.Once.Add(q.Name, p.OnceKey, &p.Message, 0, func() error { return st.store(p, q, st.prepare(p, q)) })
	}
	return st.store(p, q, st.prepare(p, q))
}

// StoreInLedger stages a message that the shard has held back, such as that of a join, in the ledger. It does so whichever
// broker the queue uses.
func (st *Stager) StoreInLedger(queueName string, m *message.Message) error {
	p := &Publication{Message: *m, Route: &publish.Route{Queue: queueName}, Size: int64(m.Size())}
	q := st.Queues.GetOrCreate(queueName)
	out := st.prepare(p, q)
	p.currentStore = st.Stores.Builtin
	return st.store(p, q, out)
}

// CheckRecord returns QUOTA_EXCEEDED if the mesh has no room for size bytes with which a user's execution can finish. It
// uses the reserve, so that a full quota does not prevent a close.
func (ad *Admission) CheckRecord(user string, size int64) error {
	return ad.Limits.CheckReserve(quota.IdleReserve, wire.Usage{}, ad.ShareOf(user, wire.Usage{}), size)
}

// AdmitSignal returns QUOTA_EXCEEDED if a signal may not be stored. One that no message awaits yet is admitted like a publish to
// a queue whose backlog is held. An awaited one lets its execution finish, and is refused only if the disk is full.
func (ad *Admission) AdmitSignal(name, user string, held, cost wire.Usage, isAwaited bool) error {
	if !isAwaited {
		if err := ad.Usage.Admit(name, held, cost, ad.ShareOf(user, cost)); err != nil {
			return err
		}
	}
	return ad.Limits.CheckDisk(cost.Storage)
}
