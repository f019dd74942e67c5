package workers

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
)

// SuspendExecution deactivates all subscriptions of a deleted execution and deletes its queue
// options. The subscriptions are restored if the execution is reopened before their worker
// registers again.
func (d *Directory) SuspendExecution(ctx context.Context, execution string) error {
	err := d.updateWorkers(ctx, func(doc *workerDoc) bool {
		return moveSubscriptions(&doc.Subscriptions, &doc.Suspended, execution)
	})
	if err != nil {
		return err
	}
	return d.store.dropPolicies(ctx, execution)
}

// DeleteQueueOptions deletes the stored options of an execution's queues, except those that were
// changed at or after the given time. Registered subscriptions keep their own copy.
func (d *Directory) DeleteQueueOptions(ctx context.Context, execution string, before time.Time) error {
	return d.store.dropPoliciesBefore(ctx, execution, before)
}

// ResumeExecution restores the suspended subscriptions of an execution.
func (d *Directory) ResumeExecution(ctx context.Context, execution string) error {
	return d.updateWorkers(ctx, func(doc *workerDoc) bool {
		return moveSubscriptions(&doc.Suspended, &doc.Subscriptions, execution)
	})
}

// moveSubscriptions moves an execution's subscriptions between two lists and reports whether there
// were any.
func moveSubscriptions(from, to *[]wire.Subscription, execution string) bool {
	var kept, moved []wire.Subscription
	for _, sub := range *from {
		if sub.Execution == execution {
			moved = append(moved, sub)
			continue
		}
		kept = append(kept, sub)
	}
	*from, *to = kept, append(slices.Clip(*to), moved...)
	return len(moved) > 0
}

// updateWorkers calls change on a copy of every worker record, and stores the copies for which it
// returns true.
func (d *Directory) updateWorkers(ctx context.Context, change func(doc *workerDoc) bool) error {
	cache, err := d.synced(ctx)
	if err != nil {
		return err
	}
	for _, doc := range cache.all() {
		for doc != nil && !doc.Removed {
			next := *doc
			if !change(&next) {
				break
			}
			err := d.store.put(ctx, &next)
			if err == nil {
				d.announce(&next)
				break
			}
			if !errors.Is(err, kvdoc.ErrConflict) {
				return err
			}
			if doc, err = d.store.worker(ctx, doc.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// SubscribedExecutions returns the set of executions that have subscriptions.
func (d *Directory) SubscribedExecutions() map[string]bool {
	subscribed := map[string]bool{}
	for _, doc := range d.cache.all() {
		for i := range doc.Subscriptions {
			subscribed[doc.Subscriptions[i].Execution] = true
		}
	}
	return subscribed
}
