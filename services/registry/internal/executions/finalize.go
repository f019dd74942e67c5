package executions

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	finalizeInterval  = 5 * time.Second // between checks of closed executions
	maxDeleteAttempts = 40              // separated by pollInterval
)

// finalize deletes the queues, counters, stored queue options and subscriptions of a closed
// execution that is empty. It returns a nil record if messages remain. Shards are not queried
// atomically, so a message moving between two services could be missed. The execution therefore
// counts as empty only if two rounds of queries find no messages and none arrived in between.
func (m *Manager) finalize(ctx context.Context, doc *executionDoc) (*executionDoc, error) {
	first, err := m.broadcastClosed(ctx, doc)
	if err != nil || first.Live > 0 {
		return nil, err
	}
	again, err := m.broadcastClosed(ctx, doc)
	if err != nil || again.Live > 0 || again.Arrived != first.Arrived || again.Epoch != first.Epoch {
		return nil, err
	}
	end := &executionDoc{Header: doc.Header, Execution: doc.Execution, FailedReopens: doc.FailedReopens, revision: doc.revision}
	end.State, end.Until = wire.ExecutionDeleted, time.Now().UTC().Add(m.tombstone)
	if err := m.put(ctx, end); err != nil {
		return nil, err
	}
	return end, m.deleteExecution(ctx, end)
}

// deleteExecution removes a deleted execution's subscriptions, stored queue options and shard
// state. It marks the execution's record as finalized once no shard has any of its queues.
func (m *Manager) deleteExecution(ctx context.Context, doc *executionDoc) error {
	id := doc.Execution.Execution
	if err := m.subscriptions.SuspendExecution(ctx, id); err != nil {
		return err
	}
	for range maxDeleteAttempts {
		sum, err := m.broadcastClosed(ctx, doc)
		if err != nil {
			return err
		}
		if sum.Queues == 0 {
			return m.markFinalized(ctx, doc)
		}
		if !mesh.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
	return nil // RunFinalizer continues later
}

func (m *Manager) markFinalized(ctx context.Context, doc *executionDoc) error {
	if doc.Finalized {
		return nil
	}
	next := *doc
	next.Finalized = true
	err := m.put(ctx, &next)
	if errors.Is(err, kvdoc.ErrConflict) {
		return nil // another registry finalized or reopened the execution
	}
	return err
}

// RunFinalizer periodically deletes the state of closed executions that have become empty, and
// removes the records of deleted executions whose period of refusing publishes has ended. It runs
// until ctx ends.
func (m *Manager) RunFinalizer(ctx context.Context) {
	tick := time.NewTicker(min(finalizeInterval, m.tombstone/4))
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		subscribed := m.subscriptions.SubscribedExecutions()
		for _, doc := range m.closed.all() {
			if err := m.checkClosed(ctx, doc, subscribed); err != nil && ctx.Err() == nil {
				m.log.Debug("failed to finalize closed execution", "execution", doc.Execution.Execution, "error", err)
			}
		}
	}
}

// checkClosed performs the next step that is due for a cached record. It reads the record again
// first, because the cache can miss that another registry has reopened the execution.
func (m *Manager) checkClosed(ctx context.Context, doc *executionDoc, subscribed map[string]bool) error {
	id := doc.Execution.Execution
	if doc.Finalized && !subscribed[id] && time.Now().Before(doc.Until) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	done, err := m.closed.lock(ctx, id)
	if err != nil {
		return err
	}
	defer done()
	switch stored, err := m.read(ctx, id); {
	case err != nil:
		return err
	case stored == nil:
		m.closed.update(id, doc.revision, nil)
		return nil
	case stored.revision != doc.revision:
		return nil // the next check uses the new record
	case doc.State != wire.ExecutionDeleted:
		_, err := m.finalize(ctx, doc)
		return err
	case time.Now().Before(doc.Until):
		return m.deleteExecution(ctx, doc)
	default:
		return m.expire(ctx, doc)
	}
}

// expire removes the record of a deleted execution whose period of refusing publishes has ended,
// and the queue options that workers stored during that period. Shards stop refusing publishes by
// themselves, so the id may already be in use again. Options changed after the period are kept.
func (m *Manager) expire(ctx context.Context, doc *executionDoc) error {
	if err := m.subscriptions.DeleteQueueOptions(ctx, doc.Execution.Execution, doc.Until); err != nil {
		return err
	}
	return m.reopenRecord(ctx, doc, openRequest(doc.Execution.Execution))
}
