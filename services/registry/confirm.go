package registry

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// registerTimeout and deregisterTimeout limit the wait for the routers to confirm a change.
	// Routers that miss it detect the change later.
	registerTimeout      = 8 * time.Second
	deregisterTimeout    = 2 * time.Second
	confirmTimeout       = time.Second
	confirmRetryInterval = 50 * time.Millisecond
)

// confirm waits until the router shards of the worker's old and new topic subscriptions have
// applied its record. Afterwards, new publishes are stored for added subscriptions, and removed
// subscriptions receive no more deliveries. If the previous record was confirmed, only the shards
// with changes are contacted.
func (s *Service) confirm(ctx context.Context, before, now *workerDoc) error {
	queues := topicQueues(before, now)
	if before != nil && s.confirmed.has(before) {
		queues = changedQueues(before, now)
	}
	if err := s.confirmQueues(ctx, now, queues); err != nil {
		return err
	}
	s.confirmed.add(now)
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

// changedQueues returns the queues of the topic subscriptions that were added, changed or removed.
func changedQueues(before, now *workerDoc) []string {
	earlier := make(map[string]*protocol.Subscription, len(before.Subscriptions))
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
		queues = appendTopic(queues, sub)
		if old != nil {
			queues = appendTopic(queues, old)
		}
	}
	for _, old := range earlier {
		queues = appendTopic(queues, old)
	}
	return queues
}

// appendTopic appends the subscription's queue if it is a topic subscription.
func appendTopic(queues []string, sub *protocol.Subscription) []string {
	if sub.Topic == "" {
		return queues
	}
	return append(queues, sub.Queue)
}

// confirmQueues sends a record to the shards of the given queues and waits for their confirmation.
func (s *Service) confirmQueues(ctx context.Context, now *workerDoc, queues []string) error {
	if len(queues) == 0 {
		return nil
	}
	total, err := s.awaitShardCount(ctx)
	if err != nil {
		return err
	}
	shards := map[string]bool{}
	for _, queue := range queues {
		shards[shardmap.Name("router", shardmap.Index(queue, total))] = true
	}
	var group sync.WaitGroup
	errs := make([]error, len(shards))
	for i, shard := range slices.Collect(maps.Keys(shards)) {
		group.Go(func() { errs[i] = s.confirmShard(ctx, shard, now) })
	}
	group.Wait()
	return errors.Join(errs...)
}

// awaitShardCount returns the number of router shards. It waits for the first router to start if
// necessary.
func (s *Service) awaitShardCount(ctx context.Context) (int, error) {
	total, err := s.shardCount(ctx, "router")
	for total == 0 && err == nil {
		if !mesh.Sleep(ctx, confirmRetryInterval) {
			return 0, protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics and named queues require a router")
		}
		total, err = s.shardCount(ctx, "router")
	}
	return total, err
}

func topicQueues(docs ...*workerDoc) []string {
	var queues []string
	for _, doc := range docs {
		if doc == nil {
			continue
		}
		for i := range doc.Subscriptions {
			queues = appendTopic(queues, &doc.Subscriptions[i])
		}
	}
	return queues
}

// confirmShard sends a record to a shard's owner until it confirms.
func (s *Service) confirmShard(ctx context.Context, shard string, doc *workerDoc) error {
	return s.untilConfirmed(ctx, shard, func(ctx context.Context) error {
		_, err := mesh.Request[protocol.Empty](ctx, s.nc, protocol.SubjectRouterShard+shard+"."+protocol.VerbSyncWorker, s.changeEvent(doc))
		return err
	})
}

// untilConfirmed repeats send while it returns UNAVAILABLE or TIMEOUT, because a shard has no owner
// during a failover.
func (s *Service) untilConfirmed(ctx context.Context, shard string, send func(ctx context.Context) error) error {
	reason := "try again"
	for {
		attempt, cancel := context.WithTimeout(ctx, confirmTimeout)
		err := send(attempt)
		cancel()
		if protocol.CodeOf(err) == protocol.CodeUnavailable && !mesh.IsNoResponders(err) {
			reason = protocol.AsError(err).Message
		}
		switch code := protocol.CodeOf(err); {
		case err == nil:
			return nil
		case code != protocol.CodeUnavailable && code != protocol.CodeTimeout:
			return err
		case !mesh.Sleep(ctx, confirmRetryInterval):
			return protocol.Errorf(protocol.CodeUnavailable, "shard %s has not confirmed the change yet and will apply it later: %s", shard, reason)
		}
	}
}
