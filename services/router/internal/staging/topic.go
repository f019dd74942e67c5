package staging

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

// stageTopic passes a publish to the stores of the matching queues of its topic. If no queue
// matches, the publish succeeds immediately and nothing is stored.
func (st *Stager) stageTopic(p *Publication) error {
	if p.Unique != nil {
		return errUniqueTopic
	}
	var copies []broker.Copy
	if t := st.Bindings.Lookup(p.Route.Topic); t != nil {
		copies = st.resolveCopies(t, p)
	} else if r := st.Stores.TopicRemote(p.Route.Topic); r != nil && r.Caps.TopicsOnly {
		return st.publishToPubSub(p, r)
	}
	if len(p.targets) == 0 {
		if st.isInSlot(p) {
			return st.repeatReceipt(p)
		}
		st.Bindings.RecordPublish(p.Route.Topic)
		st.countFiltered(p)
		st.Receipts.ack(p, broker.Receipt{ID: p.Message.ID}, len(p.filtered))
		return nil
	}
	for _, q := range p.targets {
		if err := st.checkSupport(p, q); err != nil {
			return err
		}
	}
	if err := st.Admission.admit(p, p.targets...); err != nil {
		return namingOffline(err, p.targets)
	}
	st.applyPriorityField(p, p.targets...)
	p.stagedAt, p.segmentID = st.Stores.LastKey(), st.segmentOf(p, p.targets...)
	err := st.publishTopic(p, copies)
	if err == nil {
		st.Admission.addStaged(p, 1, p.targets...)
	}
	return err
}

// resolveCopies selects the queues of t that receive p. For each, it returns a broker.Copy with the
// queue's name and the message's group and due time there. It parses the payload at most once.
func (st *Stager) resolveCopies(t *topic.Topic, p *Publication) []broker.Copy {
	if !slices.ContainsFunc(t.Queues, func(q *queue.Queue) bool { return !q.ReceivesUnmodified() || st.Admission.chargesSubscriber(q) }) {
		p.targets = t.Queues
		return t.Copies
	}
	d := st.document.Input(p.Message.Body)
	st.copies = st.copies[:0]
	for i, q := range t.Queues {
		if p.Due == 0 && st.Queues.RegistryLoaded && !q.IsRemote() && q.FiltersOut(d) {
			if p.filtered == nil {
				p.targets = slices.Clone(t.Queues[:i])
			}
			p.filtered = append(p.filtered, q)
			continue
		}
		if p.filtered != nil {
			p.targets = append(p.targets, q)
		}
		c := q.NewCopy(d)
		if st.Admission.chargesSubscriber(q) {
			c.Owner = message.PublisherHash(q.Absence().Account)
		}
		st.copies = append(st.copies, c)
	}
	if p.filtered == nil {
		p.targets = t.Queues
	}
	return st.copies
}

// publishToPubSub publishes p on a pub/sub broker, which may have subscribers that do not use
// Waybill.
func (st *Stager) publishToPubSub(p *Publication, r *stores.Remote) error {
	if p.Stamp.IsChained {
		return errRemoteChain
	}
	if err := r.Store.CheckSupport(p.requirements()); err != nil {
		return err
	}
	p.receiptStore = r.Store
	err := st.storePart(p, publishPart{store: r.Store})
	if err == nil {
		st.Admission.addStaged(p, 1, p.targets...)
	}
	return err
}

// publishPart holds the copies of a topic publish that go to one store.
type publishPart struct {
	store  broker.Store
	copies []broker.Copy
}

// publishTopic stores a publish in its topic's queues, one store at a time. Remote brokers come
// first and builtin last.
func (st *Stager) publishTopic(p *Publication, copies []broker.Copy) error {
	if len(st.Stores.Remotes) == 0 {
		p.receiptStore = st.Stores.Builtin
		return st.storePart(p, publishPart{st.Stores.Builtin, copies})
	}
	var builtinCopies []broker.Copy
	for i, q := range p.targets {
		at := publishStore(st.Stores, q, p.Due)
		if at == st.Stores.Builtin {
			builtinCopies = append(builtinCopies, copies[i])
			continue
		}
		k := slices.IndexFunc(p.remainingParts, func(x publishPart) bool { return x.store == at })
		if k < 0 {
			k = len(p.remainingParts)
			p.remainingParts = append(p.remainingParts, publishPart{store: at})
		}
		p.remainingParts[k].copies = append(p.remainingParts[k].copies, copies[i])
	}
	if len(builtinCopies) > 0 {
		p.remainingParts = append(p.remainingParts, publishPart{st.Stores.Builtin, builtinCopies})
	}
	repeat := broker.Publish{Topic: p.Route.Topic, Dedup: p.Dedup, Slot: p.Slot}
	if at := st.Stores.DedupStore(repeat, p.remainingParts[0].store); at != p.remainingParts[0].store {
		p.remainingParts = []publishPart{{at, copies}}
	}
	p.receiptStore = p.remainingParts[0].store
	return st.publishNextPart(p)
}

func (st *Stager) publishNextPart(p *Publication) error {
	next := p.remainingParts[0]
	p.remainingParts = p.remainingParts[1:]
	return st.storePart(p, next)
}

func (st *Stager) storePart(p *Publication, x publishPart) error {
	p.currentStore = x.store
	err := x.store.Publish(broker.Publish{
		Message: &p.Message, Topic: p.Route.Topic, To: x.copies, Due: p.Due, Spans: p.spanRef(st.Tracer), Dedup: p.Dedup, Slot: p.Slot, Segment: p.segmentID, Tag: p,
	})
	if err == nil {
		st.addPending(p, 1)
	}
	return err
}

// onPartStored stores the next part of p, or acknowledges p after the last part.
func (st *Stager) onPartStored(p *Publication, r broker.Receipt) {
	if len(p.remainingParts) == 0 {
		st.onTopicStored(p, r)
		return
	}
	if err := st.publishNextPart(p); err != nil {
		p.currentStore = nil
		st.OnRejected(p, err)
	}
}

// onTopicStored acknowledges a topic publish whose parts are all stored.
func (st *Stager) onTopicStored(p *Publication, r broker.Receipt) {
	st.finishTopicPublish(p)
	if r.Duplicate {
		st.Ledger.Count("", ledger.Deduplicated, 1)
	} else {
		st.Bindings.RecordPublish(p.Route.Topic)
		st.countFiltered(p)
	}
	st.Receipts.ack(p, r, len(p.targets)+len(p.filtered))
}

// finishTopicPublish removes a stored or refused topic publish from the counts of unconfirmed
// publishes.
func (st *Stager) finishTopicPublish(p *Publication) {
	st.Admission.addStaged(p, -1, p.targets...)
	for _, q := range p.targets {
		st.Queues.RemoteFor(q).OnPublishFinished(q, p.stagedAt)
		st.Bindings.UnbindIfExpired(q)
	}
}

// countFiltered counts p for the queues whose filters rejected it.
func (st *Stager) countFiltered(p *Publication) {
	for _, q := range p.filtered {
		st.Queues.Count(q, ledger.Published)
		st.Queues.Count(q, ledger.Filtered)
	}
}
