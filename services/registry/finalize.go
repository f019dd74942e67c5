package registry

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	finalizeInterval  = 5 * time.Second // between checks of closed executions
	maxDeleteAttempts = 40              // separated by broadcastRetryInterval
)

// finalize deletes the queues, counters, policies and subscriptions of a closed execution that is
// empty. It returns nil if messages remain. Shards are not queried atomically, so a message in
// handover could be missed. The execution therefore counts as empty only if two rounds find no
// messages and none arrived in between.
func (s *Service) finalize(ctx context.Context, doc *executionDoc) (*executionDoc, error) {
	first, err := s.broadcastClosed(ctx, doc)
	if err != nil || first.Live > 0 {
		return nil, err
	}
	again, err := s.broadcastClosed(ctx, doc)
	if err != nil || again.Live > 0 || again.Arrived != first.Arrived || again.Epoch != first.Epoch {
		return nil, err
	}
	end := &executionDoc{Header: doc.Header, Execution: doc.Execution, revision: doc.revision}
	end.State, end.Until = protocol.ExecutionDeleted, time.Now().UTC().Add(s.o.Tombstone)
	if err := s.putExecution(ctx, end); err != nil {
		return nil, err
	}
	return end, s.deleteExecution(ctx, end)
}

// deleteExecution removes a deleted execution's state from workers, policies and shards, and marks
// its record as finalized once no shard has its queues.
func (s *Service) deleteExecution(ctx context.Context, doc *executionDoc) error {
	id := doc.Execution.Execution
	if err := s.suspendSubscriptions(ctx, id); err != nil {
		return err
	}
	if err := s.store.dropPolicies(ctx, id); err != nil {
		return err
	}
	for range maxDeleteAttempts {
		sum, err := s.broadcastClosed(ctx, doc)
		if err != nil {
			return err
		}
		if sum.Queues == 0 {
			return s.markFinalized(ctx, doc)
		}
		if !mesh.Sleep(ctx, broadcastRetryInterval) {
			return ctx.Err()
		}
	}
	return nil // finalizeLoop continues later
}

func (s *Service) markFinalized(ctx context.Context, doc *executionDoc) error {
	if doc.Finalized {
		return nil
	}
	next := *doc
	next.Finalized = true
	err := s.putExecution(ctx, &next)
	if errors.Is(err, errRevisionConflict) {
		return nil // another registry finalized or reopened the execution
	}
	return err
}

// finalizeLoop periodically finalizes closed executions and removes expired tombstones.
func (s *Service) finalizeLoop(ctx context.Context) {
	tick := time.NewTicker(min(finalizeInterval, s.o.Tombstone/4))
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		subscribed := s.cache.subscribedExecutions()
		for _, doc := range s.closed.all() {
			if err := s.checkClosed(ctx, doc, subscribed); err != nil && ctx.Err() == nil {
				s.log.Debug("failed to finalize closed execution", "execution", doc.Execution.Execution, "error", err)
			}
		}
	}
}

func (s *Service) checkClosed(ctx context.Context, doc *executionDoc, subscribed map[string]bool) error {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	done, err := s.closed.lock(ctx, doc.Execution.Execution)
	if err != nil {
		return err
	}
	defer done()
	switch {
	case !s.closed.isCurrent(doc):
		return nil // the record changed; the next check uses the new one
	case doc.State != protocol.ExecutionDeleted:
		_, err := s.finalize(ctx, doc)
		return err
	case time.Now().After(doc.Until):
		return s.reopen(ctx, doc) // the shards expire their tombstones themselves
	case !doc.Finalized || subscribed[doc.Execution.Execution]:
		return s.deleteExecution(ctx, doc)
	}
	return nil
}
