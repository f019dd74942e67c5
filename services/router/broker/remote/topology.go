package remote

import (
	"context"
	"encoding/json"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/remote/prefetch"
)

// topology keeps a shard's queues and bindings on the broker in sync with their metadata in the
// ledger.
type topology struct {
	*shardEnv

	retryStates *retryStates
	sweeper     *sweeper

	queues    map[string]*queueState
	removals  map[string]*removal       // by queue
	unbinding map[string]*pendingUnbind // by topic
	metadata  metadataWriter
}

// queueState is a shard's state for one queue on the broker.
type queueState struct {
	queue       string // broker-independent name
	handle      driver.Queue
	ledgerQueue ledger.Queue // the value that the queue's entries point to
	topic       string       // the topic it is bound to
	staleTopic  string       // a topic it must still be unbound from
	live        int          // number of unsettled messages
	inExecution bool         // the queue belongs to an execution
	parked      []arrival    // see receiver.admit

	declared   bool
	persisted  bool              // its metadata is committed, so the next shard owner can find it
	waiters    []func(err error) // called once it is declared and persisted
	declaring  bool              // a declaration or verification is running
	declareErr error             // the error of the last declaration
	retryAt    time.Time

	verification verification

	demand       broker.Demand
	spec         driver.QueueSpec
	consumer     driver.Consumer
	consumerSpec driver.QueueSpec // the specification at the latest change of demand
	arrivals     int              // deliveries received by this shard owner
	isStopping   bool             // the window stays closed until the consumer is idle; see requeue
	// followsRemoval means that the broker may still be deleting an earlier queue of the same name.
	followsRemoval bool
	// deleted means that DeleteQueue was called, and the shard has counted the remaining messages as discarded.
	deleted      bool
	trimmed      trimming
	trimFailedAt time.Time
	// firstEpoch is the connection's epoch at the queue's first use. isDoubtful means that a request for the queue has
	// ended without a known result. The sweeper needs both.
	firstEpoch uint64
	isDoubtful bool

	prefetch        prefetch.Window
	isWindowWatched bool // see watchWindow

	stuck   stuckMessages
	copyErr error // the result of the latest write of a retry or dead letter

	lastArrival     time.Time
	lastWrite       time.Time // see broker.Activity.LastWrite
	lastUnconfirmed time.Time // of the last publish with an unknown result
	inheritedDelays bool      // a previous shard owner may have left delayed messages

	holding        map[int64]struct{} // retry delays in use, in milliseconds
	declaredAt     declaredCache
	dedupScheduled bool // a scan for duplicate dead letters is scheduled
}

// declareRetryDelay is the pause before a failed declaration is retried. conflictRetryDelay applies
// instead if the queue exists but is unusable.
const (
	declareRetryDelay  = 500 * time.Millisecond
	conflictRetryDelay = 3 * time.Second
)

// queueRecord is the ledger metadata of a queue.
type queueRecord struct {
	Spec       driver.QueueSpec `json:"spec,omitzero"`
	Holding    []int64          `json:"holding,omitempty"`     // retry delays in milliseconds
	Removed    bool             `json:"removed,omitempty"`     // the queue and its messages must be deleted
	Confirmed  bool             `json:"confirmed,omitempty"`   // the broker has confirmed that deletion; see sweeper
	StaleTopic string           `json:"stale_topic,omitempty"` // a topic the queue must be unbound from
}

func (s *shardEnv) queueKey(queue string) string {
	return broker.QueueMetadataKey(s.owner.identity.ID, queue)
}

// loadQueues restores the queues that previous shard owners used.
func (s *topology) loadQueues() {
	for key, value := range s.ledger.AllMetadata() {
		queue, found := strings.CutPrefix(key, s.queueKey(""))
		if !found {
			continue
		}
		p, err := s.newQueueState(queue)
		if err != nil {
			s.log.Error("invalid queue name in ledger metadata", "queue", queue, "error", err)
			continue
		}
		var n queueRecord
		if err := json.Unmarshal(value, &n); err != nil {
			s.log.Warn("failed to decode queue metadata", "queue", queue, "error", err)
		}
		p.spec, p.persisted, p.inheritedDelays, p.isDoubtful = n.Spec, true, len(n.Holding) > 0, true
		for _, ms := range n.Holding {
			p.holding[ms] = struct{}{}
		}
		switch {
		case n.Confirmed:
			delete(s.queues, queue)
			s.sweeper.watch(p)
		case n.Removed:
			s.remove(p)
		case n.StaleTopic != "":
			p.staleTopic = n.StaleTopic
			s.unbind(p, n.StaleTopic)
		}
	}
}

func (s *topology) newQueueState(queue string) (*queueState, error) {
	handle, err := s.conn.Queue(queue)
	if err != nil {
		return nil, err
	}
	p := &queueState{queue: queue, handle: handle, ledgerQueue: ledger.Queue{Name: queue}, holding: make(map[int64]struct{}), declaredAt: make(declaredCache)}
	p.inExecution = scope.ExecutionOf(queue) != ""
	p.prefetch.Budget = prefetchBudget
	s.queues[queue] = p
	p.firstEpoch, p.followsRemoval = s.conn.Epoch(), s.removals[queue] != nil
	s.sweeper.handOver(p)
	delete(s.removals, queue)
	s.owner.inTransit.deleteQueue(queue)
	return p, nil
}

// useQueue returns the state of a queue, and records the queue in the ledger on first use.
func (s *topology) useQueue(queue string) (*queueState, error) {
	if p := s.queues[queue]; p != nil {
		return p, nil
	}
	p, err := s.newQueueState(queue)
	if err == nil {
		s.saveQueue(p)
		s.metadata.after(func() {
			p.persisted = true
			s.proceed(p)
		})
	}
	return p, err
}

// useForWrite is like useQueue for a queue that is about to receive a message.
func (s *topology) useForWrite(queue string) (*queueState, error) {
	isNew := s.queues[queue] == nil
	p, err := s.useQueue(queue)
	if err == nil && isNew && p.inExecution {
		s.shard.FirstWrite(queue)
	}
	return p, err
}

func (s *topology) saveQueue(p *queueState) {
	s.saveQueueRecord(p, queueRecord{Spec: p.spec, Holding: p.delays(), StaleTopic: p.staleTopic})
}

func (s *topology) saveQueueRecord(p *queueState, n queueRecord) {
	value, err := json.Marshal(n)
	if err == nil {
		err = s.metadata.put(s.ledger, s.queueKey(p.queue), value)
	}
	if err != nil {
		s.log.Error("failed to persist queue metadata", "queue", p.queue, "error", err)
	}
}

func (p *queueState) delays() []int64 { return slices.Sorted(maps.Keys(p.holding)) }

// recordDelay records that a queue uses a retry delay and calls f after the commit. The next shard
// owner needs the delay to find the auxiliary broker queue that holds the messages with that delay.
func (s *topology) recordDelay(p *queueState, ms int64, f func()) {
	if _, known := p.holding[ms]; !known {
		p.holding[ms] = struct{}{}
		s.saveQueue(p)
	}
	s.metadata.after(f)
}

// Queues iterates over the queues that the shard has used and not deleted, each with its retry
// delays in milliseconds.
func (s *topology) Queues() iter.Seq2[string, []int64] {
	return func(yield func(string, []int64) bool) {
		for queue, p := range s.queues {
			if !yield(queue, p.delays()) {
				return
			}
		}
	}
}

// HasQueue reports whether the shard has used the queue.
func (s *topology) HasQueue(queue string) bool { return s.queues[queue] != nil }

// Delays returns the retry delays that a queue has used, in milliseconds.
func (s *topology) Delays(queue string) []int64 {
	if p := s.queues[queue]; p != nil {
		return p.delays()
	}
	return nil
}

// isReady reports whether the queue can receive messages. Its metadata must be committed first, or
// the next shard owner might not find the queue and its messages.
func (p *queueState) isReady(epoch uint64) bool {
	return p.declared && p.persisted && p.verification.isCurrent(epoch)
}

// ensureReady calls f once the queue is ready or its declaration has failed.
func (s *topology) ensureReady(p *queueState, f func(err error)) {
	if !p.declared && p.declareErr != nil && time.Now().Before(p.retryAt) {
		f(p.declareErr)
		return
	}
	p.waiters = append(p.waiters, f)
	s.proceed(p)
}

// proceed notifies the queue's waiters if it is ready, and otherwise starts its declaration or
// verification.
func (s *topology) proceed(p *queueState) {
	epoch := s.conn.Epoch()
	switch {
	case p.isReady(epoch):
		s.notifyWaiters(p, nil)
		return
	case len(p.waiters) == 0 || p.declaring:
		return
	case p.declared:
		if !p.verification.isCurrent(epoch) {
			s.verify(p)
		}
		return
	}
	p.declaring, p.trimmed = true, notTrimmed
	spec, topic := s.resolveSpec(p), p.topic
	s.setup.Do(p.queue, func(ctx context.Context) {
		err := p.handle.Declare(ctx, spec, topic)
		s.post(func() { s.onDeclared(p, spec, topic, epoch, err) })
	})
}

// resolveSpec updates and returns the queue's specification. It follows what the current consumers
// request, and keeps the last specification while there are none. On brokers with immutable queues,
// it returns the original specification.
func (s *topology) resolveSpec(p *queueState) driver.QueueSpec {
	if s.owner.info.ImmutableQueues && p.spec.Known {
		return p.spec
	}
	wanted := p.spec
	wanted.Known, wanted.FIFO = true, wanted.FIFO || p.demand.FIFO
	if p.demand.Window > 0 || p.demand.MaxPriority > 0 {
		wanted.MaxPriority = p.demand.MaxPriority
	}
	if wanted.FIFO {
		wanted.MaxPriority = 0
	}
	if wanted != p.spec {
		p.declared = p.declared && wanted.FIFO == p.spec.FIFO
		p.spec = wanted
		s.saveQueue(p)
	}
	return p.spec
}

// onDeclared handles the result of a declaration. The queue is declared again if its topic or FIFO
// setting changed in the meantime.
func (s *topology) onDeclared(p *queueState, spec driver.QueueSpec, topic string, epoch uint64, err error) {
	p.declaring = false
	p.declared, p.declareErr, p.retryAt = err == nil && p.topic == topic && p.spec.FIFO == spec.FIFO, err, time.Now().Add(retryDelayFor(err))
	if err != nil {
		p.isDoubtful = true
		s.notifyWaiters(p, err)
		return
	}
	s.markVerified(p, epoch)
	s.proceed(p)
}

func (s *topology) notifyWaiters(p *queueState, err error) {
	waiting := p.waiters
	p.waiters = nil
	for _, f := range waiting {
		f(err)
	}
}

func retryDelayFor(err error) time.Duration {
	if protocol.CodeOf(err) == protocol.CodeConflict {
		return conflictRetryDelay
	}
	return declareRetryDelay
}

// Bind subscribes the queue to a topic, retrying until it succeeds. If the queue is unusable, Bind
// calls done early, and publishes to the topic are rejected.
func (s *topology) Bind(queue, topic string, done func()) {
	p, err := s.useQueue(queue)
	if err != nil {
		s.log.Error("queue is not valid on this broker", "queue", queue, "error", err)
		done()
		return
	}
	p.setTopic(topic)
	s.setStaleTopic(p, "")
	s.bind(p, done)
}

// setStaleTopic records the topic that a queue must be unbound from, so that the next shard owner
// can finish the work. An empty topic clears the record.
func (s *topology) setStaleTopic(p *queueState, topic string) {
	if p.staleTopic != topic {
		p.staleTopic = topic
		s.saveQueue(p)
	}
}

// setTopic sets the topic to bind the queue to and forces a new declaration.
func (p *queueState) setTopic(topic string) {
	p.topic, p.declared = topic, false
	if p.consumer != nil {
		p.consumer.SetTopic(topic)
	}
}

func (s *topology) bind(p *queueState, done func()) {
	s.ensureReady(p, func(err error) {
		if err == nil || p.topic == "" {
			done()
			return
		}
		if protocol.CodeOf(err) == protocol.CodeConflict {
			done()
			done = func() {}
		} else {
			s.log.Warn("failed to bind queue to topic; retrying", "queue", p.queue, "error", err)
		}
		s.after(retryDelayFor(err), func() { s.bind(p, done) })
	})
}

// Unbind unsubscribes the queue from a topic. New publishes to the topic wait for the first attempt to
// finish. They do not wait for later ones, because a queue that keeps failing would stall the topic.
func (s *topology) Unbind(queue, topic string) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	p.setTopic("")
	s.setStaleTopic(p, topic)
	s.unbind(p, topic)
}

func (s *topology) unbind(p *queueState, topic string) {
	pending := s.unbinding[topic]
	if pending == nil {
		pending = &pendingUnbind{}
		s.unbinding[topic] = pending
	}
	pending.queues++
	s.tryUnbind(p, topic, func() { s.finishUnbind(topic, pending) })
}

// tryUnbind makes one attempt and calls done. It schedules another attempt after a failure.
func (s *topology) tryUnbind(p *queueState, topic string, done func()) {
	s.setup.Do(p.queue, func(ctx context.Context) {
		err := p.handle.Unbind(ctx, topic)
		s.post(func() {
			done()
			switch {
			case s.queues[p.queue] != p || p.staleTopic != topic: // the queue was deleted or bound again
			case err == nil:
				s.setStaleTopic(p, "")
			default:
				s.log.Warn("failed to unbind queue from topic; retrying", "queue", p.queue, "error", err)
				s.after(unbindRetryDelay, func() { s.retryUnbind(p, topic) })
			}
		})
	})
}

// unbindRetryDelay is the pause before a failed unbind is retried.
const unbindRetryDelay = 5 * time.Second

func (s *topology) retryUnbind(p *queueState, topic string) {
	if s.queues[p.queue] == p && p.staleTopic == topic {
		s.tryUnbind(p, topic, func() {})
	}
}

// pendingUnbind counts the queues that are being unbound from a topic.
type pendingUnbind struct {
	queues  int
	waiters []func()
}

func (s *topology) finishUnbind(topic string, pending *pendingUnbind) {
	pending.queues--
	if pending.queues > 0 {
		return
	}
	delete(s.unbinding, topic)
	for _, f := range pending.waiters {
		f()
	}
}

// isUnbinding reports whether a queue is being unbound from the topic.
func (s *topology) isUnbinding(topic string) bool { return s.unbinding[topic] != nil }

// afterUnbind calls f once isUnbinding, which must be true now, becomes false.
func (s *topology) afterUnbind(topic string, f func()) {
	s.unbinding[topic].waiters = append(s.unbinding[topic].waiters, f)
}
