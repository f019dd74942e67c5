package workers

import (
	"context"
	"reflect"
	"sync"

	"github.com/waybill-mq/waybill/internal/wire"
)

// confirm waits until the router shards of the worker's old and new topic and priority subscriptions
// have applied its record. Afterwards, new publishes are stored for added subscriptions, and removed
// subscriptions receive no more deliveries. If the previous record was confirmed, only the shards
// with changes are contacted.
func (d *Directory) confirm(ctx context.Context, before, now *workerDoc) error {
	remote := d.config.Current().HasRemoteBrokers()
	queues := queuesToConfirm(remote, before, now)
	if before != nil && d.confirmed.has(before) {
		queues = changedQueues(remote, before, now)
	}
	if err := d.shards.SyncWorker(ctx, func() wire.WorkerChanged { return d.changeEvent(now) }, queues); err != nil {
		return err
	}
	d.confirmed.add(now)
	return nil
}

// confirmedRevisions tracks the worker records that the routers have confirmed to this registry.
type confirmedRevisions struct {
	mu        sync.Mutex
	revisions map[string]uint64 // by worker
}

func (c *confirmedRevisions) has(doc *workerDoc) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.revisions[doc.ID] == doc.KVRevision
}

func (c *confirmedRevisions) add(doc *workerDoc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if doc.Removed {
		delete(c.revisions, doc.ID)
		return
	}
	c.revisions[doc.ID] = doc.KVRevision
}

// remove deletes the entry of a worker whose removal was not confirmed.
func (c *confirmedRevisions) remove(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.revisions, id)
}

// changedQueues is like queuesToConfirm for the subscriptions that were added, changed or removed.
func changedQueues(remote bool, before, now *workerDoc) []string {
	earlier := make(map[string]*wire.Subscription, len(before.Subscriptions))
	for i := range before.Subscriptions {
		earlier[before.Subscriptions[i].ID] = &before.Subscriptions[i]
	}
	var queues []string
	for i := range now.Subscriptions {
		sub := &now.Subscriptions[i]
		old := earlier[sub.ID]
		delete(earlier, sub.ID)
		if old != nil && reflect.DeepEqual(old, sub) {
			continue
		}
		queues = appendConfirmed(queues, sub, remote)
		if old != nil {
			queues = appendConfirmed(queues, old, remote)
		}
	}
	for _, old := range earlier {
		queues = appendConfirmed(queues, old, remote)
	}
	return queues
}

// appendConfirmed appends the subscription's queue if its shards must know the subscription before the next publish.
// That applies to a topic subscription, and to options that change a message when it is stored. If the mesh has remote
// brokers, it also applies to priorities, because the first publish declares a queue and RabbitMQ cannot add them
// afterwards.
func appendConfirmed(queues []string, sub *wire.Subscription, remote bool) []string {
	o := sub.Stored.Merge(sub.QueueOptions)
	if sub.Topic != "" || o.GroupField != "" || o.PriorityField != "" || o.OnceField != "" || o.DelayMs.IsSet || remote && o.MaxPriority > 0 {
		return append(queues, sub.Queue)
	}
	return queues
}

// queuesToConfirm returns the queues of the subscriptions in docs that appendConfirmed selects.
func queuesToConfirm(remote bool, docs ...*workerDoc) []string {
	var queues []string
	for _, doc := range docs {
		if doc == nil {
			continue
		}
		for i := range doc.Subscriptions {
			queues = appendConfirmed(queues, &doc.Subscriptions[i], remote)
		}
	}
	return queues
}
