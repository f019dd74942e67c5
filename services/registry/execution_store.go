package registry

import (
	"context"
	"errors"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/kvdoc"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// executionKey is the key prefix for closed executions.
const executionKey = "execution."

// executionDoc is the record of a closed execution.
type executionDoc struct {
	kvdoc.Header
	protocol.Execution
	// Finalized is true once no shard has any queue of the deleted execution.
	Finalized bool `json:"finalized,omitempty"`

	revision uint64 // KV revision; 0 if not stored yet
}

func readExecution(entry jetstream.KeyValueEntry) (*executionDoc, error) {
	d := &executionDoc{revision: entry.Revision()}
	return d, kvdoc.Unmarshal(entry.Value(), d)
}

// execution reads an execution's record. It returns nil if the execution is not closed.
func (s *store) execution(ctx context.Context, id string) (*executionDoc, error) {
	entry, err := s.kv.Get(ctx, executionKey+id)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil //nolint:nilnil // a missing record is not an error
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return readExecution(entry)
}

// putExecution stores d and updates d.revision. It returns errRevisionConflict if the record
// changed since it was read.
func (s *store) putExecution(ctx context.Context, d *executionDoc) error {
	data, err := kvdoc.Marshal(d)
	if err != nil {
		return err
	}
	revision, err := s.write(ctx, executionKey+d.Execution.Execution, data, d.revision)
	if errors.Is(err, jetstream.ErrKeyExists) || errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
		return errRevisionConflict
	}
	if err != nil {
		return unavailable(err)
	}
	d.revision = revision
	return nil
}

// dropExecution deletes an execution's record. The delete marker notifies the other registries and
// is then purged.
func (s *store) dropExecution(ctx context.Context, id string) error {
	if err := s.kv.Delete(ctx, executionKey+id); err != nil {
		return unavailable(err)
	}
	return unavailable(s.stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+Bucket+"."+executionKey+id)))
}

// dropPolicies removes the policies of an execution's queues.
func (s *store) dropPolicies(ctx context.Context, id string) error {
	return unavailable(s.stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+Bucket+"."+policyKey+id+".>")))
}

// suspendSubscriptions deactivates all subscriptions of a deleted execution. They are restored if
// the execution is reopened before their worker registers again.
func (s *Service) suspendSubscriptions(ctx context.Context, execution string) error {
	return s.updateWorkers(ctx, func(doc *workerDoc) bool {
		return moveSubscriptions(&doc.Subscriptions, &doc.Suspended, execution)
	})
}

// resumeSubscriptions restores the suspended subscriptions of an execution.
func (s *Service) resumeSubscriptions(ctx context.Context, execution string) error {
	return s.updateWorkers(ctx, func(doc *workerDoc) bool {
		return moveSubscriptions(&doc.Suspended, &doc.Subscriptions, execution)
	})
}

// moveSubscriptions moves an execution's subscriptions between two lists and reports whether there
// were any.
func moveSubscriptions(from, to *[]protocol.Subscription, execution string) bool {
	var kept, moved []protocol.Subscription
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
func (s *Service) updateWorkers(ctx context.Context, change func(doc *workerDoc) bool) error {
	for _, doc := range s.cache.all() {
		for doc != nil && !doc.Removed {
			next := *doc
			if !change(&next) {
				break
			}
			err := s.store.put(ctx, &next)
			if err == nil {
				s.announce(&next)
				break
			}
			if !errors.Is(err, errRevisionConflict) {
				return err
			}
			if doc, err = s.store.worker(ctx, doc.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// subscribedExecutions returns the set of executions that have subscriptions.
func (d *workerCache) subscribedExecutions() map[string]bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	subscribed := map[string]bool{}
	for _, doc := range d.workers {
		for i := range doc.Subscriptions {
			subscribed[doc.Subscriptions[i].Execution] = true
		}
	}
	return subscribed
}
