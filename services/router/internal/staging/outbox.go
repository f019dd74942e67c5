package staging

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// outboxPublish is a publication whose message is committed before its remote broker gets it. It implements queue.OutboxPublisher.
type outboxPublish struct {
	*Publication
	stager *Stager
	queue  *queue.Queue
	key    *ledger.DedupKey // nil if it is not deduplicated
	// isFinal means that more than a client's request depends on the message, such as an acknowledgment or a once key.
	isFinal bool
	repeats []*Publication // they get the same result
}

// commitsFirst reports whether the messages of q reach their store through the outbox.
func commitsFirst(q *queue.Queue) bool {
	return q.IsRemote() && scope.ExecutionOf(q.Name) != ""
}

// usesOutbox reports whether p, whose store is selected, goes through the outbox. A repetition stores nothing.
func (st *Stager) usesOutbox(p *Publication, q *queue.Queue, out *broker.Publish) bool {
	return p.currentStore == q.Store() && commitsFirst(q) && !st.isOversized(p) && out.Refusal == nil && !p.currentStore.IsDuplicate(*out)
}

// isOversized reports whether p is a plain publish that only a remote broker can store. It counts as a foreign message.
func (st *Stager) isOversized(p *Publication) bool {
	return len(p.Message.Body) > st.Ledger.MaxPayload() && !p.isFollowUp && p.OnceKey == "" && p.Message.Membership == message.Membership{}
}

// wouldOvertakeOutbox reports whether p must wait, because it would reach its store before the earlier messages.
func (st *Stager) wouldOvertakeOutbox(p *Publication) bool {
	if len(st.Stores.Remotes) == 0 {
		return false
	}
	q := st.Queues.Lookup(p.Route.Queue)
	return q != nil && (st.isFlushingOutbox(q) || st.isOversized(p) && q.Staged() > 0 && commitsFirst(q))
}

func (st *Stager) isFlushingOutbox(q *queue.Queue) bool {
	return st.Queues.RemoteFor(q).IsFlushingOutbox(q)
}

// checkOutbox returns the size that out would have in the outbox, or the error with which q would refuse it now.
func (st *Stager) checkOutbox(q *queue.Queue, out broker.Publish) (int, error) {
	if _, err := check(q.Store(), out); err != nil {
		return 0, err
	}
	if size, limit := len(out.Message.Body), st.Ledger.MaxPayload(); size > limit {
		return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "the payload of %d bytes exceeds the limit of %d for a message that the mesh must commit: configure a blob store, or send a reference", size, limit)
	}
	size, err := check(st.Stores.Builtin, out)
	return size + queue.OutboxOverhead, cmp.Or(err, st.Queues.Remote.CheckOutbox(q))
}

func check(store broker.Store, out broker.Publish) (size int, _ error) {
	if checker, ok := store.(broker.Checker); ok {
		return checker.Check(out)
	}
	return 0, nil
}

// storeInOutbox is like store for a publish that uses the outbox. A follow-up was already checked.
func (st *Stager) storeInOutbox(p *Publication, q *queue.Queue, out broker.Publish) (err error) {
	x, size := &outboxPublish{Publication: p, stager: st, queue: q, key: out.DedupKey(), isFinal: p.isFollowUp || p.OnceKey != ""}, 0
	if !x.isFinal {
		if size, err = st.checkOutbox(q, out); err != nil {
			return err
		}
	}
	if err := st.Queues.Remote.AddToOutbox(q, &p.Message, size, x.key, x); err != nil {
		return err
	}
	if x.key != nil && !x.isFinal {
		if st.revocable == nil {
			st.revocable = make(map[ledger.DedupKey]*outboxPublish)
		}
		st.revocable[*x.key] = x
	}
	st.Admission.addStaged(p, 1, q)
	st.shares.add(p, 1)
	return nil
}

// revocableOriginal returns the publish that out repeats, if its broker can still refuse that. Otherwise it returns nil.
func (st *Stager) revocableOriginal(out *broker.Publish) *outboxPublish {
	if len(st.revocable) == 0 || !out.IsDeduplicated() {
		return nil
	}
	return st.revocable[*out.DedupKey()]
}

// Accepted implements queue.OutboxPublisher. From now on the ledger and the outbox account for the message.
func (x *outboxPublish) Accepted() ledger.Key {
	x.stager.Admission.addStaged(x.Publication, -1, x.queue)
	x.stager.shares.add(x.Publication, -1)
	return x.stagedAt
}

// MayWithdraw implements queue.OutboxPublisher.
func (x *outboxPublish) MayWithdraw() (*ledger.DedupKey, bool) { return x.key, !x.isFinal }

// Finish implements queue.OutboxPublisher.
func (x *outboxPublish) Finish(r broker.Receipt, err error) {
	st := x.stager
	if x.key != nil && st.revocable[*x.key] == x {
		delete(st.revocable, *x.key)
	}
	if err != nil && protocol.CodeOf(err) != protocol.CodeTimeout {
		st.Admission.retract(x.Publication, x.queue)
	}
	x.reply(x.Publication, r, err)
	r.Duplicate = true
	for _, p := range x.repeats {
		p.currentStore, p.receiptStore = x.currentStore, x.receiptStore
		x.reply(p, r, err)
	}
}

func (x *outboxPublish) reply(p *Publication, r broker.Receipt, err error) {
	switch st := x.stager; {
	case err == nil, p.isFollowUp:
		st.Receipts.recordDurability(p)
		st.acknowledge(p, x.queue, r)
	default:
		st.producers.fail(p.Stamp, p.Route, err)
		st.Replier.Refuse(&p.Request, err)
	}
}
