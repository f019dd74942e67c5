package registry

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// broadcastRetryInterval is the pause before a request is repeated to a shard that has no owner or
// has not finished.
const broadcastRetryInterval = 50 * time.Millisecond

// closeRequest returns the request that sends an execution's state to a shard.
func closeRequest(doc *executionDoc) protocol.CloseRequest {
	q := protocol.CloseRequest{Execution: doc.Execution.Execution, State: doc.State}
	if doc.State == protocol.ExecutionDeleted {
		q.State, q.Until, q.Delete = protocol.ExecutionClosed, doc.Until.UnixNano(), true
	}
	return q
}

// broadcast sends q to every shard of every service and sums the replies. It returns UNAVAILABLE if
// a shard has no owner until ctx ends.
func (s *Service) broadcast(ctx context.Context, q protocol.CloseRequest) (sum protocol.CloseReply, err error) {
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	for service, prefix := range map[string]string{
		"router": protocol.SubjectRouterShard, "retry": protocol.SubjectRetryShard, "dlq": protocol.SubjectDLQShard,
	} {
		n, err := s.shardCount(ctx, service)
		if err != nil {
			return sum, errors.Join(err, group.Wait())
		}
		for i := range n {
			group.Go(func() error {
				r, err := s.sendClose(ctx, prefix+shardmap.Name(service, i)+"."+protocol.VerbClose, q)
				mu.Lock()
				defer mu.Unlock()
				sum.Live += r.Live
				sum.Queues += r.Queues
				sum.Arrived += r.Arrived
				sum.Epoch += r.Epoch
				sum.PartialReason = cmp.Or(sum.PartialReason, r.PartialReason)
				return err
			})
		}
	}
	return sum, group.Wait()
}

// broadcastClosed notifies every shard that an execution is closed. If the execution was reopened
// concurrently, it reopens the shards again and returns CONFLICT.
func (s *Service) broadcastClosed(ctx context.Context, doc *executionDoc) (sum protocol.CloseReply, err error) {
	id := doc.Execution.Execution
	if sum, err = s.broadcast(ctx, closeRequest(doc)); err != nil {
		return sum, err
	}
	now, err := s.store.execution(ctx, id)
	if err != nil || now != nil {
		return sum, err
	}
	if _, err := s.broadcast(ctx, protocol.CloseRequest{Execution: id, State: protocol.ExecutionOpen}); err != nil {
		return sum, err
	}
	return sum, protocol.Errorf(protocol.CodeConflict, "execution %s was reopened concurrently: close it again", id)
}

// sendClose sends q to one shard and retries while the shard has no owner.
func (s *Service) sendClose(ctx context.Context, subject string, q protocol.CloseRequest) (r protocol.CloseReply, err error) {
	for {
		r, err = mesh.Request[protocol.CloseReply](ctx, s.nc, subject, q)
		if protocol.CodeOf(err) != protocol.CodeUnavailable || !mesh.Sleep(ctx, broadcastRetryInterval) {
			return r, err
		}
	}
}

// shardCount returns the number of shards of a service, or 0 if the service has never started.
func (s *Service) shardCount(ctx context.Context, service string) (int, error) {
	s.closed.mu.Lock()
	n := s.closed.shardCounts[service]
	s.closed.mu.Unlock()
	if n > 0 {
		return n, nil
	}
	n, err := jslog.ShardCount(ctx, s.store.js, service)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return 0, nil
	}
	if err != nil {
		return 0, unavailable(err)
	}
	s.closed.mu.Lock()
	defer s.closed.mu.Unlock()
	s.closed.shardCounts[service] = n
	return n, nil
}
