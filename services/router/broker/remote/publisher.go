package remote

import (
	"cmp"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// publisher writes new messages, in order for each destination, once their queues are ready.
type publisher struct {
	*shardEnv
	receipts

	topology     *topology
	blocked      map[destination][]*pendingPublish // waiting for a declaration or verification, oldest first
	blockedBytes int64                             // size of the publishes in blocked or waiting for an unbind
}

// maxBacklog is the number of unconfirmed bytes above which publishes are rejected.
const maxBacklog = 64 << 20

var errOverload = protocol.Errorf(protocol.CodeUnavailable, "%d MiB of publishes are waiting for broker confirmation; retry later", maxBacklog>>20)

// pendingPublish is a publish that the broker has not yet confirmed.
type pendingPublish struct {
	broker.Publish
	queues   []*queueState // the destination queues, which must be ready first
	out      driver.Outgoing
	meta     message.Meta
	isImport bool
	retried  bool
	writing  bool // a result is expected from the driver

	unchecked int   // number of queues still being declared or verified
	err       error // the failures of those checks
}

// messageOverhead estimates the bytes that a message needs besides its body. Counting it makes the
// byte limits apply to empty messages too.
const messageOverhead = 512

// size estimates the bytes of memory that a waiting publish holds.
func (x *pendingPublish) size() int64 {
	return messageOverhead + int64(len(x.Message.Body))
}

// destination is the queue or the topic of a publish.
type destination struct{ queue, topic string }

// Publish writes a message to its queue or topic.
func (s *publisher) Publish(p broker.Publish) error {
	if p.Refusal != nil {
		return s.dedups.Repeat(&p, s.shard)
	}
	if err := s.dedups.CheckRoom(&p); err != nil {
		return err
	}
	x, err := s.prepare(p)
	if err == nil && !p.IsKept && p.Topic == "" {
		err = x.queues[0].checkTrimEnded()
	}
	if err == nil && !s.dedups.IsDuplicate(&p) {
		err = s.owner.pressure.admit(&x.out)
	}
	if err == nil && !s.dedups.Deduplicate(&p, s.shard) {
		s.write(x)
	}
	return err
}

// Every broker can encode a message whose headers and body are within these sizes.
const (
	safeHeaderBytes = 255
	safeBodyBytes   = 1 << 10
)

// Check implements broker.Checker. It does not encode a small message, which Publish would encode again.
func (s *publisher) Check(p broker.Publish) (int, error) {
	if p.Refusal != nil && !s.dedups.IsConfirmed(&p) {
		return 0, p.Refusal
	}
	if err := s.dedups.CheckRoom(&p); err != nil {
		return 0, err
	}
	if m := p.Message; s.topology.HasQueue(p.Queue) && len(m.Body) <= safeBodyBytes && int(m.Size())-len(m.Body) <= safeHeaderBytes {
		return 0, s.checkConnection()
	}
	_, err := s.prepare(p)
	return 0, err
}

// CheckFirst implements broker.FirstChecker.
func (s *publisher) CheckFirst(p broker.Publish) error {
	handle, err := s.conn.Queue(p.Queue)
	if err := cmp.Or(s.checkConnection(), err); err != nil {
		return err
	}
	return s.conn.Encode(&driver.Outgoing{Kind: driver.KindPublish, Queue: p.Queue, Target: handle, Message: p.Message, Meta: &message.Meta{Attempt: 1}})
}

// checkConnection returns the reason that the broker can take no publish now, or nil.
func (s *publisher) checkConnection() error {
	err := s.conn.Unavailable()
	if err == nil && s.conn.Backlog()+s.blockedBytes > maxBacklog {
		return errOverload
	}
	return err
}

// prepare encodes a publish, or returns the reason that the broker cannot take it now.
func (s *publisher) prepare(p broker.Publish) (*pendingPublish, error) {
	if err := s.checkConnection(); err != nil {
		return nil, err
	}
	to, err := s.destinationQueues(&p)
	if err != nil {
		return nil, err
	}
	s.dedups.ReuseID(&p)
	x := &pendingPublish{Publish: p, queues: to, meta: message.Meta{Attempt: 1, Spans: p.Spans}}
	x.out = driver.Outgoing{
		Kind: driver.KindPublish, Topic: p.Topic, Queue: p.Queue, Message: p.Message, Meta: &x.meta, Segment: uint64(p.Segment),
		Copy: p.Copy, IsKept: p.IsKept,
	}
	x.out.Done = func(err error) { s.post(func() { s.onWriteResult(x, err) }) }
	for _, q := range to { // all queues of a topic receive the same message, and so the same priority
		spec := s.topology.resolveSpec(q)
		x.out.Spec.MaxPriority = max(x.out.Spec.MaxPriority, spec.MaxPriority)
		x.out.KeepOrder = x.out.KeepOrder || spec.FIFO || q.demand.FIFO
	}
	if p.Topic == "" {
		x.out.Target = to[0].handle
	} else {
		x.out.To = queueHandles(to)
	}
	if err := s.conn.Encode(&x.out); err != nil {
		return nil, err
	}

	return x, nil
}

func (s *publisher) destinationQueues(p *broker.Publish) ([]*queueState, error) {
	if p.Topic == "" {
		q, err := s.topology.useForWrite(p.Queue)
		return []*queueState{q}, err
	}
	all := make([]*queueState, 0, len(p.To))
	for _, c := range p.To {
		q, err := s.topology.useQueue(c.Queue)
		if err != nil {
			return nil, err
		}
		all = append(all, q)
	}
	return all, nil
}

func queueHandles(queues []*queueState) []driver.Queue {
	all := make([]driver.Queue, len(queues))
	for i, q := range queues {
		all[i] = q.handle
	}
	return all
}

// write writes a publish once its queues are ready.
func (s *publisher) write(x *pendingPublish) {
	if s.topology.isUnbinding(x.Topic) {
		s.blockedBytes += x.size()
		s.topology.afterUnbind(x.Topic, func() {
			s.blockedBytes -= x.size()
			s.write(x)
		})
		return
	}
	x.out.Epoch = s.conn.Epoch()
	to := destination{x.Queue, x.Topic}
	usable := len(s.blocked[to]) == 0
	for _, q := range x.queues {
		q.verification.used = true
		usable = usable && q.isReady(x.out.Epoch)
	}
	if usable {
		s.send(x)
		return
	}
	x.unchecked = len(x.queues)
	s.blocked[to] = append(s.blocked[to], x)
	s.blockedBytes += x.size()
	for _, q := range x.queues {
		s.topology.ensureReady(q, func(err error) {
			x.unchecked, x.err = x.unchecked-1, errors.Join(x.err, err)
			s.unblock(to)
		})
	}
}

// unblock writes or rejects the publishes whose queues have been checked, in publish order. Checks
// can finish out of order, because subscriber filters give the publishes to one topic different
// destination queues.
func (s *publisher) unblock(to destination) {
	for len(s.blocked[to]) > 0 && s.blocked[to][0].unchecked == 0 {
		x := s.blocked[to][0]
		s.blockedBytes -= x.size()
		if s.blocked[to] = s.blocked[to][1:]; len(s.blocked[to]) == 0 {
			delete(s.blocked, to)
		}
		if x.err != nil {
			s.reject(x, protocol.AsError(x.err))
		} else {
			s.send(x)
		}
	}
}

func (s *publisher) send(x *pendingPublish) {
	x.writing = true
	s.conn.Write(&x.out)
}

// onWriteResult reports the result of a publish to the shard. It ignores a repeated result.
func (s *publisher) onWriteResult(x *pendingPublish, err error) {
	if !x.writing {
		return
	}
	x.writing = false
	s.recordWrite(&x.out, err)
	for _, q := range x.queues {
		if q.isDoubtful = q.isDoubtful || err != nil; err == nil {
			q.lastWrite = time.Now()
		}
	}
	switch {
	case err == nil && x.Done != nil:
		x.Done(nil)
	case err == nil:
		s.accept(x)
	case errors.Is(err, driver.ErrFull) && !errors.Is(err, driver.ErrUnconfirmed):
		s.invalidateDeclarations(x) // a driver may read the queue's limits when it declares the queue
		s.reject(x, protocol.AsError(err))
	case errors.Is(err, driver.ErrUnroutable) && !x.retried:
		x.retried = true
		x.out.Failures++
		s.invalidateDeclarations(x)
		s.write(x)
	case x.isImport && !driver.IsPermanent(err):
		s.invalidateDeclarations(x)
		x.Done(s.owner.identity.Errorf(protocol.CodeUnavailable, "did not confirm a message for %s: %v", x.name(), err))
	case errors.Is(err, driver.ErrUnroutable), errors.Is(err, driver.ErrRejected):
		s.invalidateDeclarations(x)
		s.reject(x, s.owner.identity.Errorf(protocol.CodeUnavailable, "did not store the message for %s: %v; check the destination on the broker and publish again", x.name(), err))
	case errors.Is(err, driver.ErrUnconfirmed):
		s.dedups.MarkUnconfirmed(&x.Publish)
		for _, q := range x.queues {
			q.lastUnconfirmed = time.Now()
		}
		s.reject(x, s.owner.identity.Errorf(protocol.CodeTimeout, "may or may not have stored the message (%v); publish it again with the same %s", err, protocol.HeaderDedup))
	case driver.IsPermanent(err):
		s.reject(x, err)
	default:
		s.reject(x, s.owner.identity.Errorf(protocol.CodeUnavailable, "did not store the message (%v); publish it again", err))
	}
}

// invalidateDeclarations forces the queues of a publish to be declared again, because they may have
// been deleted.
func (s *publisher) invalidateDeclarations(x *pendingPublish) {
	for _, q := range x.queues {
		q.declared = false
	}
}

func (x *pendingPublish) name() string {
	if x.Topic != "" {
		return "topic " + x.Topic
	}
	return x.out.Target.Name()
}

func (s *publisher) accept(x *pendingPublish) {
	for _, q := range x.queues {
		s.ledger.Count(q.queue, ledger.Published, 1)
		if q.deleted { // the deletion could not count a message that was still unconfirmed
			s.ledger.Count(q.queue, ledger.Discarded, 1)
		}
	}
	s.reportStored(&x.Publish, s.shard)
}

func (s *publisher) reject(x *pendingPublish, err error) {
	if x.Done != nil {
		x.Done(err)
		return
	}
	s.reportRejected(&x.Publish, s.shard, err)
}

// receipts reports the result of each publish, and of its waiting duplicates, to the shard.
type receipts struct {
	dedups dedupCache
	stored uint64 // the sequence number of the last receipt
}

// IsDuplicate reports whether p repeats an earlier publish.
func (r *receipts) IsDuplicate(p broker.Publish) bool { return r.dedups.IsDuplicate(&p) }

func (r *receipts) reportStored(p *broker.Publish, shard broker.Shard) {
	r.stored++
	receipt := broker.Receipt{Seq: r.stored, ID: p.Message.ID}
	shard.Stored(p.Tag, receipt)
	r.dedups.Stored(p, receipt, shard)
}

func (r *receipts) reportRejected(p *broker.Publish, shard broker.Shard, err error) {
	shard.Rejected(p.Tag, err)
	r.dedups.Rejected(p, err, shard)
}
