package remote

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// maxBacklog is the number of unconfirmed bytes above which publishes are rejected.
const maxBacklog = 64 << 20

var errOverload = protocol.Errorf(protocol.CodeUnavailable, "%d MiB of publishes are waiting for broker confirmation; retry later", maxBacklog>>20)

// Host holds the state that all stores of one broker share.
type Host struct {
	driverutil.Identity
	Log              *slog.Logger
	Context          context.Context            //nolint:containedctx // the broker's lifetime
	Running          *sync.WaitGroup            // goroutines that the broker waits for when it closes
	SetupConcurrency int                        // the number of queues that a shard declares concurrently
	Warnings         *driverutil.ConfigWarnings // receives reports of missing queues
	InTransit        *InTransitRetries          // nil if the broker's counts always include delayed messages
}

// Store implements broker.RemoteStore for one shard. Its methods must be called on the shard's
// goroutine. Other goroutines return their results through post.
type Store struct {
	host   Host
	conn   Conn
	ledger *ledger.Ledger
	shard  broker.Shard
	ctx    context.Context //nolint:containedctx // the shard's lifetime
	cancel context.CancelFunc
	setup  *KeyedExecutor

	mailbox *Mailbox

	queues        map[string]*queueState
	removals      map[string]*removal               // by queue
	unbinding     map[string]*pendingUnbind         // by topic
	blocked       map[destination][]*pendingPublish // waiting for a declaration or verification, oldest first
	blockedBytes  int64                             // size of the publishes in blocked and unbinding
	live          map[ledger.Key]*liveMessage
	byCopyID      map[CopyID]*liveMessage // excludes external messages
	settled       SettledCache
	interruptions expiringMap[CopyID, *pendingCopy]
	dedups        DedupCache
	stored        uint64
	hasRetryState bool // the ledger may contain retry state
	metadata      metadataWriter
}

var (
	_ broker.RemoteStore = (*Store)(nil)
)

// liveMessage is a message that the broker has delivered and that is not yet settled.
type liveMessage struct {
	entry         broker.Entry
	message       *broker.Message
	meta          broker.Meta
	queue         *queueState
	copyID        CopyID
	own           bool
	hasRetryState bool               // the ledger holds its retry state
	retryStateID  protocol.MessageID // the ID under which its retry state is stored

	session  Session
	tag      string
	brokerID string     // see Delivery.BrokerID
	segment  ledger.Key // see broker.Publish.Segment

	leaving     bool // a copy is being written
	lost        bool // the broker has requeued it
	redelivered bool // the broker has delivered it before
}

// NewStore returns the store of a shard. newConn receives a context that ends when the shard
// changes owner.
func NewStore(host Host, l *ledger.Ledger, shard broker.Shard, newConn func(ctx context.Context) Conn) *Store {
	s := newStore(host, l, shard, newConn)
	s.loadQueues()
	return s
}

// newStore returns a running store that has not read its queues from the ledger.
func newStore(host Host, l *ledger.Ledger, shard broker.Shard, newConn func(ctx context.Context) Conn) *Store {
	s := &Store{
		host: host, ledger: l, shard: shard, setup: NewKeyedExecutor(max(1, host.SetupConcurrency)),
		queues: make(map[string]*queueState), removals: make(map[string]*removal), unbinding: make(map[string]*pendingUnbind),
		live: make(map[ledger.Key]*liveMessage), byCopyID: make(map[CopyID]*liveMessage), blocked: make(map[destination][]*pendingPublish),
	}
	s.ctx, s.cancel = context.WithCancel(host.Context)
	s.mailbox = NewMailbox(s.ctx, shard, host.Running)
	s.conn = newConn(s.ctx)
	host.Running.Go(func() { s.setup.Run(s.ctx) })
	return s
}

// Close abandons the unsettled messages.
func (s *Store) Close() { s.cancel() }

// post schedules f on the shard's goroutine.
func (s *Store) post(f func()) { s.mailbox.Post(f) }

// after posts f once d has elapsed.
func (s *Store) after(d time.Duration, f func()) {
	s.host.Running.Go(func() {
		if Sleep(s.ctx, d) {
			s.post(f)
		}
	})
}

// sink receives the deliveries of one queue.
type sink struct {
	s *Store
	p *queueState
}

// Arrived implements Sink.
func (k sink) Arrived(session Session, batch []Delivery) {
	k.s.post(func() {
		if session.Closed() {
			return // the broker redelivers them
		}
		k.p.arrivals += len(batch)
		k.p.lastArrival = time.Now()
		for i := range batch {
			if k.p.demand.Window == 0 { // the message was already on the wire when consumption stopped
				session.Requeue(batch[i].Tag)
				continue
			}
			k.s.arrive(k.p, session, &batch[i])
		}
	})
}

// Lost implements Sink.
func (k sink) Lost(session Session) { k.s.post(func() { k.s.onSessionLost(session) }) }

// arrive processes one delivery. A message that is already live or was recently settled is a
// duplicate: either its copy was written twice or its acknowledgment was lost.
func (s *Store) arrive(p *queueState, session Session, d *Delivery) {
	m, meta := d.Message, d.Meta
	meta.Queue = p.queue
	v := &liveMessage{message: m, meta: meta, queue: p, own: d.Own, session: session, tag: d.Tag, brokerID: d.BrokerID, segment: d.Segment, redelivered: d.Redelivered}
	v.copyID = CopyID{meta.Queue, m.ID, meta.Generation, d.Copy}
	if v.own && s.handleDuplicate(v) {
		return
	}
	s.host.InTransit.Remove(v.copyID)
	if v.retryStateID = cmp.Or(d.Fingerprint, m.ID); v.retryStateID == m.ID || d.Redelivered { // otherwise any saved state belongs to an identical message
		s.loadRetryState(v)
	}
	v.entry = broker.Entry{
		Key: s.shard.NextKey(), ID: m.ID, Queue: &p.ledgerQueue, Size: sizeOf(m), Priority: m.Priority,
		Group: message.GroupHash(m.Group), Generation: meta.Generation,
	}
	v.syncEntry()
	s.live[v.entry.Key] = v
	p.live++
	if v.own {
		s.byCopyID[v.copyID] = v
	}
	if !v.hasRetryState && v.meta.Due > time.Now().Add(time.Second).UnixNano() {
		s.Retry(&v.entry, v.meta) // not yet due: the broker's clock is ahead or its maximum delay is too short
		return
	}
	if !s.resumeInterruptedCopy(v) {
		s.shard.Arrived(&v.entry, m)
	}
}

// handleDuplicate reports whether v duplicates a known message, and handles it if so. A delivery
// that was already settled or written twice is acknowledged. If the message's handler finished
// while the connection was down, the pending outcome is applied to this delivery. If the broker
// redelivers a message whose handler is still running, the delivery counts as new, and the earlier
// one can no longer be settled.
func (s *Store) handleDuplicate(v *liveMessage) bool {
	existing := s.byCopyID[v.copyID]
	reissued := existing != nil && existing.brokerID != "" && existing.brokerID == v.brokerID
	switch {
	case existing != nil && (existing.lost || reissued && s.isFinishing(existing)):
		existing.session, existing.tag, existing.lost, existing.redelivered = v.session, v.tag, false, true
	case reissued:
		s.untrack(existing)
		s.shard.Lost(&existing.entry)
		return false
	case existing != nil || s.settled.Has(v.copyID):
		v.session.Settle(v.tag, nil)
	default:
		return false
	}
	return true
}

// syncEntry copies the delivery state from meta to the entry.
func (v *liveMessage) syncEntry() {
	e, m := &v.entry, &v.meta
	e.Attempt, e.WorkerLost, e.Incomplete, e.Due, e.FirstFailure = m.Attempt, m.WorkerLost, m.Incomplete, m.Due, m.FirstFailure
}

func sizeOf(m *broker.Message) uint32 {
	n := len(m.Body)
	for name, values := range m.Headers {
		n += len(name) + len(values[0])
	}
	return uint32(n)
}

// onSessionLost marks the deliveries of a closed session as lost.
func (s *Store) onSessionLost(session Session) {
	for _, v := range s.live {
		if v.session != session || v.lost {
			continue
		}
		v.lost = true
		if !s.isFinishing(v) {
			s.untrackRequeued(v)
			s.shard.Lost(&v.entry)
		}
	}
}

// isFinishing reports whether the message's handler has finished. Such a message stays live when
// the broker requeues it, so that it is not handled again.
func (s *Store) isFinishing(v *liveMessage) bool {
	return v.leaving || v.own && s.shard.HandlerFinished(&v.entry)
}

// untrackRequeued stops tracking a message that has returned to the broker.
func (s *Store) untrackRequeued(v *liveMessage) {
	s.untrack(v)
	if v.copyID.Copy > 0 {
		s.host.InTransit.add(v.copyID, 0)
	}
}

// untrack removes a message from the live set.
func (s *Store) untrack(v *liveMessage) {
	if s.live[v.entry.Key] != v {
		return
	}
	delete(s.live, v.entry.Key)
	v.queue.live--
	if s.byCopyID[v.copyID] == v {
		delete(s.byCopyID, v.copyID)
	}
}

// Entry returns the live entry with key k, or nil.
func (s *Store) Entry(k ledger.Key) *broker.Entry {
	if v := s.live[k]; v != nil {
		return &v.entry
	}
	return nil
}

// Segment returns the migration segment in which the message was published.
func (s *Store) Segment(e *broker.Entry) ledger.Key {
	if v := s.live[e.Key]; v != nil {
		return v.segment
	}
	return 0
}

// Entries iterates over the live entries.
func (s *Store) Entries() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		for _, v := range s.live {
			if !yield(&v.entry) {
				return
			}
		}
	}
}

// LiveCount returns the number of the queue's deliveries that are neither settled nor returned to
// the broker.
func (s *Store) LiveCount(queue string) int {
	p := s.queues[queue]
	if p == nil {
		return 0
	}
	if k, ok := p.consumer.(RequeueBuffer); ok {
		return p.live + k.Buffered()
	}
	return p.live
}

// InTransit returns the number of messages that may be returning to the queue and are missing from
// the broker's counts.
func (s *Store) InTransit(queue string) int {
	if s.queues[queue] == nil {
		return 0
	}
	return s.host.InTransit.count(queue)
}

// MaxPriority returns the maximum priority that the queue was declared with.
func (s *Store) MaxPriority(queue string) uint8 {
	if p := s.queues[queue]; p != nil {
		return p.spec.MaxPriority
	}
	return 0
}

// Message returns the entry's message, or nil if the entry is not live.
func (s *Store) Message(e *broker.Entry) *broker.Message {
	if v := s.live[e.Key]; v != nil {
		return v.message
	}
	return nil
}

// Load reports each entry's message without I/O, because live messages are in memory.
func (s *Store) Load(entries []*broker.Entry) {
	s.post(func() {
		for _, e := range entries {
			s.shard.Read(e, s.Message(e), nil)
		}
	})
}

// Meta returns the entry's delivery state.
func (s *Store) Meta(e *broker.Entry) broker.Meta {
	v := s.live[e.Key]
	if v == nil {
		return broker.Meta{Queue: e.Queue.Name, Generation: e.Generation, Attempt: e.Attempt}
	}
	meta := v.meta
	meta.Due = e.Due
	return meta
}

// Settle acknowledges the delivery.
func (s *Store) Settle(e *broker.Entry, counter broker.Counter) { s.settle(e, counter, nil) }

// SettleSync acknowledges the delivery and then calls Shard.Settled.
func (s *Store) SettleSync(e *broker.Entry, counter broker.Counter) {
	s.settle(e, counter, func() { s.shard.Settled(e) })
}

// settle updates the counters immediately. If the acknowledgment is lost, the redelivery is
// recognized and acknowledged again. The exception is an external message, whose redelivery looks
// like a new message.
func (s *Store) settle(e *broker.Entry, counter broker.Counter, then func()) {
	v := s.live[e.Key]
	if v == nil || v.leaving {
		return
	}
	s.untrack(v)
	s.deleteRetryState(v)
	s.ledger.Count(v.queue.queue, counter, 1)
	if !v.own { // an external message was never counted as published
		s.ledger.Count(v.queue.queue, ledger.Surplus, 1)
	}
	if v.own && then == nil {
		s.acknowledge(v, nil)
		return
	}
	s.acknowledge(v, func(confirmed bool) {
		if confirmed && then == nil {
			return
		}
		s.post(func() {
			if !confirmed && !v.own {
				s.ledger.Count(v.queue.queue, ledger.Superseded, 1)
			}
			if then != nil {
				then()
			}
		})
	})
}

// acknowledge settles the delivery in its session and remembers it for a while, in case the
// acknowledgment does not reach the broker.
func (s *Store) acknowledge(v *liveMessage, done func(confirmed bool)) {
	if v.own {
		s.settled.Add(v.copyID)
	}
	v.session.Settle(v.tag, done)
}

// Requeue returns an entry to its queue.
func (s *Store) Requeue(e *broker.Entry) {
	v := s.live[e.Key]
	if v == nil || v.leaving {
		return
	}
	s.untrackRequeued(v)
	v.session.Requeue(v.tag)
}
