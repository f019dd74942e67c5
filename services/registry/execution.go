package registry

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// closeTimeout limits a close request. finalizeLoop completes any remaining work.
const closeTimeout = 20 * time.Second

// closedExecutions caches the records of closed executions.
type closedExecutions struct {
	mu   sync.Mutex
	docs map[string]*executionDoc
	// shardCounts caches the number of shards of each service.
	shardCounts map[string]int
	// locks holds a channel for each execution that is being closed, reopened or finalized.
	locks map[string]chan struct{}
}

// lock acquires this registry's lock for an execution and returns the function that releases it.
// The lock keeps one operation's broadcasts from reaching the shards after a later operation has
// returned.
func (x *closedExecutions) lock(ctx context.Context, id string) (done func(), err error) {
	own := make(chan struct{})
	for {
		x.mu.Lock()
		other := x.locks[id]
		if other == nil {
			x.locks[id] = own
		}
		x.mu.Unlock()
		if other == nil {
			return func() { x.unlock(id, own) }, nil
		}
		select {
		case <-other:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (x *closedExecutions) unlock(id string, own chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.locks, id)
	close(own)
}

// isCurrent reports whether doc is the cached record of its execution.
func (x *closedExecutions) isCurrent(doc *executionDoc) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.docs[doc.Execution.Execution] == doc
}

// update stores doc, or deletes the record if doc is nil, unless the cached record is newer.
func (x *closedExecutions) update(id string, revision uint64, doc *executionDoc) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if old := x.docs[id]; old != nil && old.revision > revision {
		return
	}
	if doc == nil {
		delete(x.docs, id)
		return
	}
	doc.revision = revision
	x.docs[id] = doc
}

// all returns the records, ordered by id.
func (x *closedExecutions) all() []*executionDoc {
	x.mu.Lock()
	defer x.mu.Unlock()
	all := make([]*executionDoc, 0, len(x.docs))
	for _, doc := range x.docs {
		all = append(all, doc)
	}
	slices.SortFunc(all, func(a, b *executionDoc) int { return strings.Compare(a.Execution.Execution, b.Execution.Execution) })
	return all
}

// executionsPage lists the closed executions, ordered by id.
func (s *Service) executionsPage(_ context.Context, q protocol.ExecutionsRequest) (protocol.ExecutionsPage, error) {
	page := protocol.ExecutionsPage{Executions: []protocol.Execution{}}
	limit, err := pageSize(q.Limit)
	if err != nil {
		return page, err
	}
	for _, doc := range s.closed.all() {
		switch {
		case doc.Execution.Execution <= q.After:
		case len(page.Executions) == limit:
			page.More = true
			return page, nil
		default:
			page.Executions = append(page.Executions, doc.Execution)
		}
	}
	return page, nil
}

// closeExecution closes an execution and returns once every shard refuses new messages for it. A
// purge also waits, up to closeTimeout, for the existing messages to be dropped.
func (s *Service) closeExecution(ctx context.Context, q protocol.ExecutionCloseRequest) (protocol.Execution, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return protocol.Execution{}, err
	}
	done, err := s.closed.lock(ctx, q.Execution)
	if err != nil {
		return protocol.Execution{}, err
	}
	defer done()
	doc, err := s.recordClose(ctx, q)
	if err != nil {
		return protocol.Execution{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if doc.State == protocol.ExecutionDeleted {
		return doc.Execution, nil
	}
	sum, err := s.broadcastClosed(ctx, doc)
	if err != nil {
		return protocol.Execution{}, err
	}
	for doc.State == protocol.ExecutionPurged && sum.Live > 0 && sum.PartialReason == "" && mesh.Sleep(ctx, broadcastRetryInterval) {
		if sum, err = s.broadcastClosed(ctx, doc); err != nil {
			return protocol.Execution{}, err
		}
	}
	reply := doc.Execution
	reply.Remaining, reply.PartialReason = sum.Live, sum.PartialReason
	if sum.Live == 0 {
		if finalized, err := s.finalize(ctx, doc); err == nil && finalized != nil {
			reply = finalized.Execution
		}
	}
	return reply, nil
}

// recordClose stores an execution's closed or purged state.
func (s *Service) recordClose(ctx context.Context, q protocol.ExecutionCloseRequest) (*executionDoc, error) {
	for {
		doc, err := s.store.execution(ctx, q.Execution)
		if err != nil {
			return nil, err
		}
		switch {
		case doc == nil:
			doc = &executionDoc{Execution: protocol.Execution{
				Execution: q.Execution, State: protocol.ExecutionClosed, ClosedAt: time.Now().UTC(),
			}}
		case doc.State == protocol.ExecutionDeleted, doc.State == protocol.ExecutionPurged, !q.Purge:
			return doc, nil
		}
		if q.Purge {
			doc.State = protocol.ExecutionPurged
		}
		if err := s.putExecution(ctx, doc); !errors.Is(err, errRevisionConflict) {
			return doc, err
		}
	}
}

func (s *Service) putExecution(ctx context.Context, doc *executionDoc) error {
	if err := s.store.putExecution(ctx, doc); err != nil {
		return err
	}
	s.closed.update(doc.Execution.Execution, doc.revision, doc)
	return nil
}

// reopenExecution makes a closed execution accept publishes again.
func (s *Service) reopenExecution(ctx context.Context, q protocol.ExecutionReopenRequest) (protocol.Empty, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return protocol.Empty{}, err
	}
	done, err := s.closed.lock(ctx, q.Execution)
	if err != nil {
		return protocol.Empty{}, err
	}
	defer done()
	doc, err := s.store.execution(ctx, q.Execution)
	if err != nil {
		return protocol.Empty{}, err
	}
	if doc == nil {
		return protocol.Empty{}, protocol.Errorf(protocol.CodeNotFound, "execution %s is not closed", q.Execution)
	}
	return protocol.Empty{}, s.reopen(ctx, doc)
}

// reopen reopens an execution on all shards. It deletes the record first, so that a concurrent
// finalizeLoop does not close the execution again.
func (s *Service) reopen(ctx context.Context, doc *executionDoc) error {
	id := doc.Execution.Execution
	if err := s.store.dropExecution(ctx, id); err != nil {
		return err
	}
	s.closed.update(id, doc.revision, nil)
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if _, err := s.broadcast(ctx, protocol.CloseRequest{Execution: id, State: protocol.ExecutionOpen}); err != nil {
		return errors.Join(err, s.putExecution(context.WithoutCancel(ctx), &executionDoc{Header: doc.Header, Execution: doc.Execution}))
	}
	return s.resumeSubscriptions(ctx, id)
}
