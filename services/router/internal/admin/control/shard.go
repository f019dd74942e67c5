// Package control pauses, resumes, peeks at and purges queues, and lists and cancels messages.
//
// A Coordinator serves the operators' requests and passes them to the shards that own the queues.
// Each shard has one Pauses, Peeker, Running, Purger and Canceler. Their methods that take a context wait for
// the shard's goroutine, and must not be called on it.
package control

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Verbs that a shard's owner serves under wire.SubjectRouterShard, for the Coordinator.
const (
	VerbPause   = "pause"   // wire.QueuePauseRequest → wire.QueuePauseReply
	VerbResume  = "resume"  // wire.QueuePauseRequest → wire.QueuePauseReply
	VerbPurge   = "purge"   // wire.QueuePurgeRequest → wire.QueuePurgeReply
	VerbPeek    = "peek"    // PeekStep → PeekResult
	VerbRunning = "running" // RunningStep → wire.MessagesPage
	VerbCancel  = "cancel"  // CancelStep → CancelResult
)

// pollInterval is the time between two checks of a condition on a shard.
const pollInterval = 5 * time.Millisecond

// Shard holds the parts of a shard that all controls use.
type Shard struct {
	shardenv.Caller

	Name      string
	Clock     *clock.Tick
	Stores    *brokerpool.Stores
	Queues    *queue.Table
	Jobs      *queue.JobRouter
	Inspector shardenv.Inspector
}

// selectQueues returns the existing queues that match r. The default named queue always exists.
func (s *Shard) selectQueues(r wire.QueuesRequest) []*queue.Queue {
	if r.Queue == scope.JobsQueue(protocol.DefaultQueue) {
		return []*queue.Queue{s.Queues.GetOrCreate(r.Queue)}
	}
	infos := s.Inspector.ListQueues(r)
	all := make([]*queue.Queue, len(infos))
	for i := range infos {
		all[i] = s.Queues.GetOrCreate(infos[i].Queue)
	}
	return all
}

// isReady reports whether e is waiting for delivery.
func (s *Shard) isReady(e *broker.Entry) bool {
	switch queue.StateOf(e) {
	case queue.StateReady, queue.StateLoading, queue.StatePrefetched, queue.StateRecovering, queue.StateUnreadable, queue.StateAwaitingKey, queue.StateJoining:
		return !e.Decided && e.Due <= s.Clock.Wall
	default:
		return false
	}
}

// mayBeRunning reports whether a worker may be running messages of q that a previous owner of the shard has sent.
func (s *Shard) mayBeRunning(q *queue.Queue) bool {
	return q.IsRecovering() && (!s.Queues.RegistryLoaded || len(s.Jobs.WorkersOf(q)) > 0)
}

// storingQueues returns those of the queues whose brokers store messages.
func (s *Shard) storingQueues(queues []brokerpool.Queue) []brokerpool.Queue {
	return slices.DeleteFunc(queues, func(rq brokerpool.Queue) bool {
		r := s.Stores.Active(rq.ID)
		return r == nil || brokerpool.Of(r) != rq.Broker || r.Caps.TopicsOnly
	})
}

// Await polls condition on the shard's goroutine until it returns true. It checks ctx only between polls, so
// condition cannot take effect after Await has returned.
func (s *Shard) Await(ctx context.Context, condition func() bool) error {
	for {
		var met bool
		if err := s.Exec(context.WithoutCancel(ctx), func() { met = condition() }); err != nil || met {
			return err
		}
		if !mesh.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// whileHeld calls f while the queue has queue.HoldDeliveries. It first waits for the end of any other hold.
func (s *Shard) whileHeld(ctx context.Context, name string, f func(q *queue.Queue) error) error {
	var held *queue.Queue
	err := s.Await(ctx, func() bool {
		if q := s.Queues.GetOrCreate(name); q.Hold() == queue.HoldNone {
			held = q
			s.setHold(q, queue.HoldDeliveries)
		}
		return held != nil
	})
	if err != nil {
		return err
	}
	defer s.Exec(context.WithoutCancel(ctx), func() { //nolint:errcheck // fails only if the shard has closed, which ends the hold
		s.setHold(held, queue.HoldNone)
	})
	return f(held)
}

func (s *Shard) setHold(q *queue.Queue, hold queue.Hold) {
	q.SetHold(hold)
	s.refresh(q)
}

// refresh stops or restarts the deliveries of q, and its consumption from remote brokers.
func (s *Shard) refresh(q *queue.Queue) {
	if s.Queues.Owns(q) {
		s.Queues.Remote.UpdateDemand(q)
		s.Queues.MarkDispatchable(q)
	}
}
