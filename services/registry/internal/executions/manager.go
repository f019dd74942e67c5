// Package executions closes and reopens executions (pipeline runs), deletes closed executions once
// they are empty, and stores their records. It also determines whether an execution has finished.
package executions

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

const (
	closeTimeout = 20 * time.Second      // limits a close request; RunFinalizer completes any remaining work
	pollInterval = 50 * time.Millisecond // pause between requests to shards that have not finished
	// fenceDuration is how long shards refuse the close requests that predate a reopening. It is much
	// longer than closeTimeout, after which a registry stops sending them.
	fenceDuration = 10 * time.Minute
)

// Shards sends an execution's state to the shards of all services.
type Shards interface {
	// Broadcast sends q to every shard and sums the replies.
	Broadcast(ctx context.Context, q wire.CloseRequest) (wire.CloseReply, error)
}

// Subscriptions gives access to the workers' subscriptions to the queues of executions.
type Subscriptions interface {
	// SuspendExecution deactivates an execution's subscriptions and deletes its queue options.
	SuspendExecution(ctx context.Context, execution string) error
	// ResumeExecution restores an execution's suspended subscriptions.
	ResumeExecution(ctx context.Context, execution string) error
	// DeleteQueueOptions deletes an execution's queue options that were last changed before a time.
	DeleteQueueOptions(ctx context.Context, execution string, before time.Time) error
	// SubscribedExecutions returns the set of executions that have active subscriptions.
	SubscribedExecutions() map[string]bool
}

// Options configures a Manager. All fields are required.
type Options struct {
	Bucket        *kv.Bucket
	Shards        Shards
	Subscriptions Subscriptions
	// Tombstone is how long a deleted execution keeps refusing publishes.
	Tombstone time.Duration
	Logger    *slog.Logger
}

// Manager closes and reopens executions. It is safe for concurrent use.
type Manager struct {
	bucket        *kv.Bucket
	shards        Shards
	subscriptions Subscriptions
	tombstone     time.Duration
	log           *slog.Logger
	closed        closedExecutions
	cursor        *kv.Cursor // position of the watch that fills closed
}

// New returns a manager. The caller must run Watch and RunFinalizer.
func New(o Options) *Manager {
	return &Manager{
		bucket: o.Bucket, shards: o.Shards, subscriptions: o.Subscriptions, tombstone: o.Tombstone, log: o.Logger,
		cursor: o.Bucket.NewCursor(executionKey + ">"),
		closed: closedExecutions{docs: map[string]*executionDoc{}, locks: map[string]chan struct{}{}},
	}
}

// List lists the closed executions, ordered by id.
func (m *Manager) List(ctx context.Context, q wire.ExecutionsRequest) (wire.ExecutionsPage, error) {
	page := wire.ExecutionsPage{Executions: []wire.Execution{}}
	limit, err := kv.PageSize(q.Limit)
	if err != nil {
		return page, err
	}
	exists, err := m.cursor.CatchUp(ctx)
	if err != nil {
		return page, err
	}
	for _, doc := range m.closed.all() {
		switch {
		case doc.Execution.Execution <= q.After, !exists[executionKey+doc.Execution.Execution]:
		case len(page.Executions) == limit:
			page.More = true
			return page, nil
		default:
			page.Executions = append(page.Executions, doc.Execution)
		}
	}
	return page, nil
}

// Close closes an execution and returns once every shard refuses new messages for it. A
// purge also waits, up to closeTimeout, for the existing messages to be dropped.
func (m *Manager) Close(ctx context.Context, q wire.ExecutionCloseRequest) (wire.Execution, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return wire.Execution{}, err
	}
	done, err := m.closed.lock(ctx, q.Execution)
	if err != nil {
		return wire.Execution{}, err
	}
	defer done()
	var doc *executionDoc
	err = retryOnConflict(ctx, q.Execution, func() (err error) {
		doc, err = m.recordClose(ctx, q)
		return err
	})
	if err != nil {
		return wire.Execution{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if doc.State == wire.ExecutionDeleted {
		return doc.Execution, nil
	}
	sum, err := m.broadcastClosed(ctx, doc)
	if err != nil {
		return wire.Execution{}, err
	}
	for doc.State == wire.ExecutionPurged && sum.Live > 0 && sum.PartialReason == "" && mesh.Sleep(ctx, pollInterval) {
		if sum, err = m.broadcastClosed(ctx, doc); err != nil {
			return wire.Execution{}, err
		}
	}
	reply := doc.Execution
	reply.Remaining, reply.PartialReason = sum.Live, sum.PartialReason
	if sum.Live == 0 {
		if finalized, err := m.finalize(ctx, doc); err == nil && finalized != nil {
			reply = finalized.Execution
		}
	}
	return reply, nil
}

// recordClose stores an execution's closed or purged state. It returns kvdoc.ErrConflict if the record
// changed concurrently.
func (m *Manager) recordClose(ctx context.Context, q wire.ExecutionCloseRequest) (*executionDoc, error) {
	doc, err := m.read(ctx, q.Execution)
	if err != nil {
		return nil, err
	}
	switch {
	case doc == nil:
		doc = &executionDoc{Execution: wire.Execution{Execution: q.Execution, State: wire.ExecutionClosed, ClosedAt: time.Now().UTC()}}
	case doc.State == wire.ExecutionDeleted, doc.State == wire.ExecutionPurged, !q.Purge:
		return doc, nil
	}
	if q.Purge {
		doc.State = wire.ExecutionPurged
	}
	return doc, m.put(ctx, doc)
}

// CheckOpen returns EXECUTION_CLOSED if an execution accepts no messages.
func (m *Manager) CheckOpen(ctx context.Context, id string) error {
	doc, err := m.read(ctx, id)
	if doc == nil {
		return err
	}
	return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s is closed and accepts no messages: use another execution, or reopen it (waybill execution reopen %s)", id, id)
}

// Reopen makes a closed execution accept publishes again.
func (m *Manager) Reopen(ctx context.Context, q wire.ExecutionReopenRequest) (protocol.Empty, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return protocol.Empty{}, err
	}
	done, err := m.closed.lock(ctx, q.Execution)
	if err != nil {
		return protocol.Empty{}, err
	}
	defer done()
	return protocol.Empty{}, retryOnConflict(ctx, q.Execution, func() error {
		doc, err := m.read(ctx, q.Execution)
		if err != nil {
			return err
		}
		if doc == nil {
			return protocol.Errorf(protocol.CodeNotFound, "execution %s is not closed, so it already accepts messages", q.Execution)
		}
		open := openRequest(q.Execution)
		open.ClosedAt, open.FailedReopens = doc.ClosedAt.UnixNano(), doc.FailedReopens
		open.Until = time.Now().Add(fenceDuration).UnixNano()
		return m.reopenRecord(ctx, doc, open)
	})
}

// reopenRecord broadcasts the reopen request q. It deletes the record first, so that a concurrent
// RunFinalizer does not close the execution again. It returns kvdoc.ErrConflict if the record changed.
func (m *Manager) reopenRecord(ctx context.Context, doc *executionDoc, q wire.CloseRequest) error {
	id := doc.Execution.Execution
	if err := m.bucket.Delete(ctx, executionKey+id, doc.revision); err != nil {
		return err
	}
	m.closed.update(id, doc.revision, nil)
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if _, err := m.shards.Broadcast(ctx, q); err != nil {
		restoreErr := m.put(context.WithoutCancel(ctx), afterFailedReopen(doc, q))
		if errors.Is(restoreErr, kvdoc.ErrConflict) {
			return err // another registry has closed the execution again
		}
		return errors.Join(err, restoreErr)
	}
	return m.subscriptions.ResumeExecution(ctx, id)
}

// afterFailedReopen returns the record to store if only some shards have applied the reopen request q.
// Its state is never purged, because those shards may have confirmed new messages. It keeps the closing
// time, so that the next reopening also fences the original purge. An expired execution is not closed
// again, because its id may be in use.
func afterFailedReopen(doc *executionDoc, q wire.CloseRequest) *executionDoc {
	next := &executionDoc{Header: doc.Header, Execution: doc.Execution, FailedReopens: doc.FailedReopens}
	if q.Until != 0 { // q has a fence, which the next close requests must pass
		next.FailedReopens++
	}
	if doc.State != wire.ExecutionDeleted || time.Now().Before(doc.Until) {
		next.State, next.Until = wire.ExecutionClosed, time.Time{}
	}
	return next
}

// broadcastClosed notifies every shard that an execution is closed. If the execution was reopened
// concurrently, it reopens the shards, restores the subscriptions and returns CONFLICT.
func (m *Manager) broadcastClosed(ctx context.Context, doc *executionDoc) (sum wire.CloseReply, err error) {
	id := doc.Execution.Execution
	sum, err = m.shards.Broadcast(ctx, closeRequest(doc))
	if err != nil && protocol.CodeOf(err) != protocol.CodeConflict { // a shard's fence returns CONFLICT
		return sum, err
	}
	if now, readErr := m.read(ctx, id); readErr != nil || now != nil {
		return sum, cmp.Or(err, readErr)
	}
	if _, err := m.shards.Broadcast(ctx, openRequest(id)); err != nil {
		return sum, err
	}
	if err := m.subscriptions.ResumeExecution(ctx, id); err != nil {
		return sum, err
	}
	return sum, protocol.Errorf(protocol.CodeConflict, "execution %s was reopened concurrently: close it again", id)
}

func openRequest(id string) wire.CloseRequest {
	return wire.CloseRequest{Execution: id, State: wire.ExecutionOpen}
}

// closeRequest returns the request that sends an execution's state to a shard.
func closeRequest(doc *executionDoc) wire.CloseRequest {
	q := wire.CloseRequest{Execution: doc.Execution.Execution, State: doc.State, ClosedAt: doc.ClosedAt.UnixNano(), FailedReopens: doc.FailedReopens}
	if doc.State == wire.ExecutionDeleted {
		q.State, q.Until, q.Delete = wire.ExecutionClosed, doc.Until.UnixNano(), true
	}
	return q
}
