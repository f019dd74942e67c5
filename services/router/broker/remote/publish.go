package remote

import (
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// pendingPublish is a publish that the broker has not yet confirmed.
type pendingPublish struct {
	broker.Publish
	queues  []*queueState // the destination queues, which must be ready first
	out     Outgoing
	meta    broker.Meta
	retried bool

	unchecked int   // number of queues still being declared or verified
	err       error // the failures of those checks
}

// size estimates the bytes of memory that a waiting publish holds.
func (x *pendingPublish) size() int64 {
	const overhead = 512 // also bounds the number of empty messages
	return overhead + int64(len(x.Message.Body))
}

// destination is the queue or the topic of a publish.
type destination struct{ queue, topic string }

// IsDuplicate reports whether p repeats an earlier publish.
func (s *Store) IsDuplicate(p broker.Publish) bool { return s.dedups.IsDuplicate(&p) }

// Publish writes a message to its queue or topic.
func (s *Store) Publish(p broker.Publish) error {
	if err := s.conn.Unavailable(); err != nil {
		return err
	}
	if s.conn.Backlog()+s.blockedBytes > maxBacklog {
		return errOverload
	}
	to, err := s.destinationQueues(&p)
	if err != nil {
		return err
	}
	s.dedups.ReuseID(&p)
	x := &pendingPublish{Publish: p, queues: to, meta: broker.Meta{Attempt: 1, Spans: p.Spans}}
	x.out = Outgoing{Kind: KindPublish, Topic: p.Topic, Queue: p.Queue, Message: p.Message, Meta: &x.meta, Segment: p.Segment}
	x.out.Done = func(err error) { s.post(func() { s.onWriteResult(x, err) }) }
	for _, q := range to { // all queues of a topic receive the same message, and so the same priority
		maxPriority := s.resolveSpec(q).MaxPriority
		x.out.Spec.MaxPriority, x.out.Unprioritized = max(x.out.Spec.MaxPriority, maxPriority), x.out.Unprioritized || maxPriority == 0
	}
	if p.Topic == "" {
		x.out.Target = to[0].handle
	} else {
		x.out.To = queueHandles(to)
	}
	if err := s.conn.Encode(&x.out); err != nil {
		return err
	}
	if s.dedups.Deduplicate(&p, s.shard) {
		return nil
	}
	s.write(x)
	return nil
}

func (s *Store) destinationQueues(p *broker.Publish) ([]*queueState, error) {
	if p.Topic == "" {
		q, err := s.useQueue(p.Queue)
		return []*queueState{q}, err
	}
	all := make([]*queueState, 0, len(p.To))
	for _, c := range p.To {
		q, err := s.useQueue(c.Queue)
		if err != nil {
			return nil, err
		}
		all = append(all, q)
	}
	return all, nil
}

func queueHandles(places []*queueState) []Queue {
	all := make([]Queue, len(places))
	for i, q := range places {
		all[i] = q.handle
	}
	return all
}

// write writes a publish once its queues are ready.
func (s *Store) write(x *pendingPublish) {
	if q := s.unbinding[x.Topic]; q != nil {
		q.waiting = append(q.waiting, x)
		s.blockedBytes += x.size()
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
		s.conn.Write(&x.out)
		return
	}
	x.unchecked = len(x.queues)
	s.blocked[to] = append(s.blocked[to], x)
	s.blockedBytes += x.size()
	for _, q := range x.queues {
		s.ensureReady(q, func(err error) {
			x.unchecked, x.err = x.unchecked-1, errors.Join(x.err, err)
			s.unblock(to)
		})
	}
}

// unblock writes or refuses the publishes whose queues have been checked, in publish order.
// With filters, the publishes to one topic wait for different queues.
func (s *Store) unblock(to destination) {
	for len(s.blocked[to]) > 0 && s.blocked[to][0].unchecked == 0 {
		x := s.blocked[to][0]
		s.blockedBytes -= x.size()
		if s.blocked[to] = s.blocked[to][1:]; len(s.blocked[to]) == 0 {
			delete(s.blocked, to)
		}
		if x.err != nil {
			s.reject(x, protocol.AsError(x.err))
		} else {
			s.conn.Write(&x.out)
		}
	}
}

// onWriteResult reports the result of a publish to the shard.
func (s *Store) onWriteResult(x *pendingPublish, err error) {
	switch {
	case err == nil:
		s.accept(x)
	case errors.Is(err, ErrUnroutable) && !x.retried:
		x.retried = true
		s.invalidateDeclarations(x)
		s.write(x)
	case errors.Is(err, ErrUnroutable), errors.Is(err, ErrRejected):
		s.invalidateDeclarations(x)
		s.reject(x, s.host.Errorf(protocol.CodeUnavailable, "did not store the message for %s: %v; check the destination on the broker and publish again", x.name(), err))
	case errors.Is(err, ErrUnconfirmed):
		s.dedups.MarkUnconfirmed(&x.Publish)
		for _, q := range x.queues {
			q.lastUnconfirmed = time.Now()
		}
		s.reject(x, s.host.Errorf(protocol.CodeTimeout, "may or may not have stored the message (%v); publish it again with the same %s", err, protocol.HeaderDedup))
	default:
		s.reject(x, s.host.Errorf(protocol.CodeUnavailable, "did not store the message (%v); publish it again", err))
	}
}

// invalidateDeclarations forces the queues of a publish to be declared again, because they may have
// been deleted.
func (s *Store) invalidateDeclarations(x *pendingPublish) {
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

func (s *Store) accept(x *pendingPublish) {
	s.stored++
	if x.Topic == "" {
		s.ledger.Count(x.Queue, ledger.Published, 1)
	}
	for _, to := range x.To {
		s.ledger.Count(to.Queue, ledger.Published, 1)
	}
	r := broker.Receipt{Seq: s.stored, ID: x.Message.ID}
	s.shard.Stored(x.Tag, r)
	s.dedups.Stored(&x.Publish, r, s.shard)
}

func (s *Store) reject(x *pendingPublish, err error) {
	s.shard.Rejected(x.Tag, err)
	s.dedups.Rejected(&x.Publish, err, s.shard)
}
