// Package control pauses, resumes, peeks at and purges queues, and lists and cancels messages.
//
// A Coordinator serves the operators' requests and passes them to the shards that own the queues.
// Each shard has one Pauses, Peeker, Running, Purger and Canceler. Their methods that take a context wait for
// the shard's goroutine, and must not be called on it.
package control

import (
	"context"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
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

// Handle is the part of shard.Handle that this package uses.
type Handle interface {
	shardenv.Caller
	// BeginAdminOp stops comparing a queue's counters with its brokers until end is called, which adds n
	// to counter. Neither function may be called on the shard's goroutine.
	BeginAdminOp(queue string) (end func(counter ledger.Counter, n int64, uncertain bool))
	// RemoveFromBroker calls remove, which cancels messages inside a broker, and accounts for them in their execution.
	RemoveFromBroker(ctx context.Context, queue string, remove func() (unidentified int64, _ error)) error
}

// Shard holds the parts of a shard that all controls use.
type Shard struct {
	Handle

	Name      string
	Clock     *clock.Tick
	Stores    *stores.Set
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

// remoteQueue is a snapshot of a queue on a remote broker.
type remoteQueue struct {
	brokerpool.Queue
	// searchLimit is the number of ready messages up to which the queue may be read inside its broker. A
	// read can requeue all of them, and RabbitMQ puts a message that is requeued later behind those. A FIFO
	// queue therefore keeps its order only if its next consumer prefetches them all.
	searchLimit int64
}

// storingQueues returns those of the queues whose brokers store messages.
func (s *Shard) storingQueues(queues []brokerpool.Queue) (all []remoteQueue) {
	for _, rq := range queues {
		r := s.Stores.Active(rq.ID)
		if r == nil || r.Broker != rq.Broker || r.Caps.TopicsOnly {
			continue
		}
		q := s.Queues.Lookup(rq.QueueName)
		// Live also includes messages that are being returned to the broker.
		rq.Consumed = q != nil && q.Demand().Window > 0 || rq.Live > 0 && len(r.Store.EntriesOf(rq.QueueName)) > 0
		limit := maxSearchDepth
		if q != nil && q.IsFIFO() {
			limit = q.FifoPrefetch()
		}
		all = append(all, remoteQueue{rq, int64(limit)})
	}
	return all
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

// whileHeld calls f while the queue has the given hold. It first waits for the end of any other hold.
func (s *Shard) whileHeld(ctx context.Context, name string, hold queue.Hold, f func(q *queue.Queue) error) error {
	var held *queue.Queue
	err := s.Await(ctx, func() bool {
		if q := s.Queues.GetOrCreate(name); q.Hold() == queue.HoldNone {
			held = q
			s.setHold(q, hold)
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
		s.Queues.Demand.Update(q)
		s.Queues.MarkDispatchable(q)
	}
}

// maxSearchDepth is the number of ready messages up to which a queue is read inside its broker. A
// broker may have to send all of them, so that they keep their order.
const maxSearchDepth = 10_000

// obstacle returns why the given number of ready messages inside rq's broker cannot be read or
// removed, or "" if they can. supported is the broker's capability.
func obstacle(rq *remoteQueue, ready int64, supported bool) string {
	switch {
	case !supported:
		return "the broker does not support this (see `waybill broker capabilities`)"
	case rq.Consumed:
		return "the queue is being consumed; run `waybill queue pause` and wait for its running handlers"
	case ready > rq.searchLimit:
		return fmt.Sprintf("this queue can be searched only while it has at most %d ready messages", rq.searchLimit)
	default:
		return ""
	}
}

// whileIdle calls f while the shard does not consume rq, and returns the number of messages that f
// reports as removed. They are counted as discarded. If removes is set, a failure of f makes the
// queue's counters uncertain.
func (s *Shard) whileIdle(ctx context.Context, rq *remoteQueue, removes bool, f func() (removed int64, err error)) (removed int64, err error) {
	err = s.whileHeld(ctx, rq.QueueName, queue.HoldIdle, func(*queue.Queue) error {
		for range 2 { // the first round receives the deliveries on the wire, and the second returns them
			if err := s.awaitIdle(ctx, rq); err != nil {
				return err
			}
		}
		end := s.BeginAdminOp(rq.QueueName)
		removed, err = f()
		end(ledger.Discarded, removed, err != nil && removes)
		return err
	})
	return removed, err
}

// awaitIdle waits until the shard's consumer has returned its prefetched messages to the broker.
func (s *Shard) awaitIdle(ctx context.Context, rq *remoteQueue) error {
	idle := make(chan struct{})
	err := s.Exec(ctx, func() {
		if r := s.Stores.Active(rq.ID); r != nil {
			r.Store.Pause(rq.QueueName, func(bool) { close(idle) })
		} else {
			close(idle)
		}
	})
	if err != nil {
		return err
	}
	select {
	case <-idle:
		return nil
	case <-time.After(2 * brokerpool.QueryTimeout): // the callback is dropped if the shard closes
		return protocol.Errorf(protocol.CodeUnavailable, "the consumer of %s on broker %s did not stop: try again", rq.QueueName, rq.Name())
	case <-ctx.Done():
		return ctx.Err()
	}
}
