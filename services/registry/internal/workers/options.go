package workers

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

// orderingReservation blocks registrations with conflicting ordering options, such as FIFO versus
// concurrent, until the requesting worker's record is stored. It is written with the queue's
// options, so two registries cannot accept conflicting registrations at the same time.
type orderingReservation struct {
	Worker   string                `json:"worker"`
	Name     string                `json:"name"`
	Revision uint64                `json:"revision"` // of the registration
	Ordering protocol.QueueOptions `json:"ordering"`
	Expires  time.Time             `json:"expires"`
}

// optionMerger merges the explicit options of one registration into the stored options of its queues.
type optionMerger struct {
	store  *store
	cache  *workerCache
	worker *wire.Worker
}

// mergeAll merges the options of the subscriptions that were added or changed at the given time.
// Subscriptions with an ordering conflict are removed from the worker and returned.
func (m optionMerger) mergeAll(ctx context.Context, changed time.Time) ([]clientwire.RefusedSubscription, error) {
	conflicts := m.ownConflicts(changed)
	return refuseConflicts(ctx, m.worker, protocol.CodeConflict, func(ctx context.Context, sub *wire.Subscription) error {
		if err := conflicts[sub.Ref]; err != nil || !sub.Since.Equal(changed) {
			return err
		}
		err := m.merge(ctx, sub)
		for errors.Is(err, kvdoc.ErrConflict) {
			err = m.merge(ctx, sub)
		}
		return err
	})
}

// ownConflicts returns, by ref, the conflicts among the worker's own subscriptions. Unchanged subscriptions
// take precedence over changed ones.
func (m optionMerger) ownConflicts(changed time.Time) map[string]error {
	conflicts, accepted := map[string]error{}, map[string]protocol.QueueOptions{}
	for _, isChanged := range []bool{false, true} {
		for i := range m.worker.Subscriptions {
			sub := &m.worker.Subscriptions[i]
			switch held := accepted[sub.Queue]; {
			case sub.Since.Equal(changed) != isChanged:
			case wire.OptionsConflict(held, sub.Ordering()):
				conflicts[sub.Ref] = m.orderingConflict(sub, m.worker.ID, m.worker.Name, held)
			default:
				accepted[sub.Queue] = held.Merge(sub.Ordering())
			}
		}
	}
	return conflicts
}

// merge stores the options that sub sets, except those that are defined, and copies the result to sub.Stored. It returns
// kvdoc.ErrConflict if another registration changed the queue's record first.
func (m optionMerger) merge(ctx context.Context, sub *wire.Subscription) error {
	if sub.Kind == protocol.KindListen { // a non-durable subscriber's queue is private, so its options are not stored
		sub.Stored = wire.StoredOptions{QueueOptions: sub.Shared(), UpdatedAt: sub.Since}
		return nil
	}
	if spec.ServesSomeExecutions(sub, m.worker.Restrictions) {
		return nil
	}
	doc, revision, err := m.store.policy(ctx, sub.Queue)
	if err != nil {
		return err
	}
	peers := m.cache.subscribers(sub.Queue)
	for _, peer := range peers { // a reopened execution has subscribers but no stored options
		doc.Options = doc.Options.Newer(peer.Stored)
	}
	if doc.Options.Defined && wire.OptionsConflict(doc.Options.QueueOptions, sub.Ordering()) {
		return protocol.Errorf(protocol.CodeConflict, "%s is defined with (%s), but the subscription sets (%s): omit these options, or run `waybill queue define`", sub.Queue, doc.Options.Describe(), sub.Ordering().Describe())
	}
	reserved, err := m.reserve(ctx, sub, &doc, peers)
	if err != nil {
		return err
	}
	changed := doc.update(doc.Options.Merge(sub.Shared()).Merge(doc.defined()), doc.Options.Defined)
	if sub.Stored = doc.Options; !changed && !reserved {
		return nil
	}
	return m.store.putPolicy(ctx, sub.Queue, doc, revision)
}

// reserve returns CONFLICT if sub's ordering contradicts another worker's. Otherwise it adds a
// reservation to doc and reports true. It adds none if sub sets no ordering, if its queue allows
// only one worker, or if a registered subscriber of the queue already has the same ordering.
func (m optionMerger) reserve(ctx context.Context, sub *wire.Subscription, doc *policyDoc, peers []*wire.Subscription) (bool, error) {
	requested, now := sub.Ordering(), meshtime.Now()
	if requested == (protocol.QueueOptions{}) || spec.IsExclusive(sub) { // an exclusive queue has one worker at a time
		return false, nil
	}
	doc.Reservations = slices.DeleteFunc(doc.Reservations, func(r orderingReservation) bool { return r.Expires.Before(now) })
	holders := slices.Clone(doc.Reservations)
	protected := false
	for _, peer := range peers {
		holders = append(holders, orderingReservation{Worker: peer.Worker, Ordering: peer.Ordering()})
		protected = protected || peer.Ordering() == requested
	}
	for _, holder := range holders {
		if holder.Worker == m.worker.ID || !wire.OptionsConflict(holder.Ordering, requested) {
			continue
		}
		if err := m.verifyReleased(ctx, sub, holder); err != nil {
			return false, err
		}
	}
	if !protected {
		doc.Reservations = append(doc.Reservations, orderingReservation{
			Worker: m.worker.ID, Name: m.worker.Name, Revision: m.worker.Revision, Ordering: requested, Expires: now.Add(registerTimeout),
		})
	}
	return !protected, nil
}

// verifyReleased returns CONFLICT unless holder has given up its conflicting ordering. It reads the
// bucket, because the worker cache can lag behind another registry.
func (m optionMerger) verifyReleased(ctx context.Context, sub *wire.Subscription, holder orderingReservation) error {
	record, err := m.store.worker(ctx, holder.Worker)
	if err != nil {
		return err
	}
	if record == nil || record.Revision < holder.Revision {
		if holder.Expires.IsZero() || m.cache.hasEnded(holder.Worker) {
			return nil
		}
		return m.orderingConflict(sub, holder.Worker, holder.Name, holder.Ordering) // the holder's registration is still in progress
	}
	for i := range record.Subscriptions {
		if other := &record.Subscriptions[i]; other.Queue == sub.Queue && wire.OptionsConflict(other.Ordering(), sub.Ordering()) {
			return m.orderingConflict(sub, record.ID, record.Name, other.Ordering())
		}
	}
	return nil
}

// orderingConflict returns the CONFLICT error for sub. The worker with the given id and name holds
// the conflicting ordering.
func (m optionMerger) orderingConflict(sub *wire.Subscription, id, name string, held protocol.QueueOptions) error {
	worker := "worker " + strconv.Quote(name)
	if hidesWorker(m.worker, id) {
		worker = "a worker of another user"
	}
	return protocol.Errorf(protocol.CodeConflict,
		"cannot subscribe to %s with (%s): %s is subscribed with (%s); omit the conflicting option, or stop that worker first (a crashed worker counts until its keepalive expires)",
		sub.Queue, sub.Ordering().Describe(), worker, held.Describe())
}
