package remote

import (
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// publication is a publish on its way.
type publication struct {
	broker.Publish
	places []*place // that have to be there
	out    Writing
	meta   broker.Meta
	again  bool

	unchecked int   // how many of its queues are still being declared or verified
	err       error // the failures of those checks
}

// size estimates the bytes of memory that a waiting publish holds.
func (x *publication) size() int64 {
	const overhead = 512 // also bounds the number of empty messages
	return overhead + int64(len(x.Message.Body))
}

// destination is the queue or the topic of a publish.
type destination struct{ queue, topic string }

// Remembers says whether a publish would repeat another.
func (s *Store) Remembers(p broker.Publish) bool { return s.dedups.Remembers(&p) }

// Publish writes a message to its queue, or to its topic.
func (s *Store) Publish(p broker.Publish) error {
	if err := s.side.Away(); err != nil {
		return err
	}
	if s.side.Backlog()+s.blockedBytes > maxBacklog {
		return errOverload
	}
	to, err := s.placesOf(&p)
	if err != nil {
		return err
	}
	s.dedups.Resume(&p)
	x := &publication{Publish: p, places: to, meta: broker.Meta{Attempt: 1, Spans: p.Spans}}
	x.out = Writing{Kind: Fresh, Topic: p.Topic, Queue: p.Queue, Message: p.Message, Meta: &x.meta, Mark: p.Mark}
	x.out.Done = func(err error) { s.post(func() { s.written(x, err) }) }
	for _, at := range to { // what one queue of a topic makes of priorities holds for the others
		most := s.make(at).MaxPriority
		x.out.Made.MaxPriority, x.out.Plain = max(x.out.Made.MaxPriority, most), x.out.Plain || most == 0
	}
	if p.Topic == "" {
		x.out.Spot = to[0].spot
	} else {
		x.out.To = spotsOf(to)
	}
	if err := s.side.Encode(&x.out); err != nil {
		return err
	}
	if s.dedups.Repeats(&p, s.shard) {
		return nil
	}
	s.write(x)
	return nil
}

func (s *Store) placesOf(p *broker.Publish) ([]*place, error) {
	if p.Topic == "" {
		at, err := s.place(p.Queue)
		return []*place{at}, err
	}
	all := make([]*place, 0, len(p.To))
	for _, c := range p.To {
		at, err := s.place(c.Queue)
		if err != nil {
			return nil, err
		}
		all = append(all, at)
	}
	return all, nil
}

func spotsOf(places []*place) []Spot {
	all := make([]Spot, len(places))
	for i, at := range places {
		all[i] = at.spot
	}
	return all
}

// write writes once the queues are there.
func (s *Store) write(x *publication) {
	if at := s.unbinding[x.Topic]; at != nil {
		at.waiting = append(at.waiting, x)
		s.blockedBytes += x.size()
		return
	}
	x.out.Epoch = s.side.Epoch()
	to := destination{x.Queue, x.Topic}
	usable := len(s.blocked[to]) == 0
	for _, at := range x.places {
		at.verification.used = true
		usable = usable && at.isThere(x.out.Epoch)
	}
	if usable {
		s.side.Write(&x.out)
		return
	}
	x.unchecked = len(x.places)
	s.blocked[to] = append(s.blocked[to], x)
	s.blockedBytes += x.size()
	for _, at := range x.places {
		s.ensure(at, func(err error) {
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
			s.refuse(x, protocol.AsError(x.err))
		} else {
			s.side.Write(&x.out)
		}
	}
}

// written answers a publish.
func (s *Store) written(x *publication, err error) {
	switch {
	case err == nil:
		s.accepted(x)
	case errors.Is(err, ErrNowhere) && !x.again:
		x.again = true
		s.forgetDeclared(x)
		s.write(x)
	case errors.Is(err, ErrNowhere), errors.Is(err, ErrRefused):
		s.forgetDeclared(x)
		s.refuse(x, s.host.Faultf(protocol.CodeUnavailable, "has not stored the message for %s: %v; look at it on the broker, and publish again", x.name(), err))
	case errors.Is(err, ErrUnknown):
		s.dedups.Doubt(&x.Publish)
		for _, at := range x.places {
			at.lastUnconfirmed = time.Now()
		}
		s.refuse(x, s.host.Faultf(protocol.CodeTimeout, "may have the message or not (%v): publish it again with the same %s", err, protocol.HeaderDedup))
	default:
		s.refuse(x, s.host.Faultf(protocol.CodeUnavailable, "has not stored the message (%v): publish it again", err))
	}
}

// forgetDeclared has the queues made anew before the next publish: somebody may
// have deleted them.
func (s *Store) forgetDeclared(x *publication) {
	for _, at := range x.places {
		at.declared = false
	}
}

func (x *publication) name() string {
	if x.Topic != "" {
		return "topic " + x.Topic
	}
	return x.out.Spot.Name()
}

func (s *Store) accepted(x *publication) {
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

func (s *Store) refuse(x *publication, err error) {
	s.shard.Refused(x.Tag, err)
	s.dedups.Refused(&x.Publish, err, s.shard)
}
