package remote

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// receivingFor is how long after a delivery a queue counts as being consumed.
const receivingFor = 2 * time.Second

// Activity returns the queue's recent traffic, from which the caller judges whether the broker's
// message counts are reliable.
func (s *topology) Activity(queue string) broker.Activity {
	p := s.queues[queue]
	if p == nil {
		return broker.Activity{}
	}
	a := broker.Activity{
		Arrivals: int64(p.arrivals), Prefetch: int64(p.demand.Window + p.prefetch.Extra()),
		Receiving:     time.Since(p.lastArrival) < receivingFor,
		LastWrite:     p.lastWrite,
		Unconfirmed:   time.Since(p.lastUnconfirmed) < protocol.DedupWindow,
		Transit:       s.owner.inTransit.transit(queue, p.inheritedDelays),
		PendingCopies: len(p.stuck.copies), CopyErr: p.copyErr,
	}
	if p.consumer != nil && p.demand.Window > 0 {
		a.ConsumeErr = p.consumer.Err()
	}
	return a
}

// ClearTransit stops expecting delayed messages to return to the queue.
func (s *topology) ClearTransit(queue string) {
	if p := s.queues[queue]; p != nil {
		p.inheritedDelays = false
		s.owner.inTransit.deleteQueue(queue)
	}
}

// LiveCount returns the number of the queue's deliveries that are neither settled nor returned to
// the broker.
func (s *topology) LiveCount(queue string) int {
	p := s.queues[queue]
	if p == nil {
		return 0
	}
	n := p.live
	for _, a := range p.parked {
		n += len(a.deliveries)
	}
	if p.consumer != nil {
		n += p.consumer.Buffered()
	}
	return n
}

// InTransit returns the number of delayed messages that the broker may be moving back to the queue,
// and that its counts omit meanwhile.
func (s *topology) InTransit(queue string) int {
	if s.queues[queue] == nil {
		return 0
	}
	return s.owner.inTransit.count(queue)
}

// MaxPriority returns the maximum priority that the queue was declared with, and whether it was
// declared.
func (s *topology) MaxPriority(queue string) (limit uint8, declared bool) {
	if p := s.queues[queue]; p != nil {
		return p.spec.MaxPriority, p.spec.Known
	}
	return 0, false
}
