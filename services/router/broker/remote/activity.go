package remote

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// receivingFor is how long after a delivery a queue counts as being consumed.
const receivingFor = 2 * time.Second

// Activity implements broker.RemoteStore.
func (s *topology) Activity(queue string) broker.Activity {
	p := s.queues[queue]
	if p == nil {
		return broker.Activity{}
	}
	return broker.Activity{
		Arrivals: int64(p.arrivals), Prefetch: int64(p.demand.Window),
		Receiving:   time.Since(p.lastArrival) < receivingFor,
		Unconfirmed: time.Since(p.lastUnconfirmed) < protocol.DedupWindow,
		Transit:     s.owner.inTransit.transit(queue, p.inheritedDelays),
	}
}

// ClearTransit implements broker.RemoteStore.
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
	if p.consumer != nil {
		return p.live + p.consumer.Buffered()
	}
	return p.live
}

// InTransit returns the number of messages that may be returning to the queue and are missing from
// the broker's counts.
func (s *topology) InTransit(queue string) int {
	if s.queues[queue] == nil {
		return 0
	}
	return s.owner.inTransit.count(queue)
}

// MaxPriority returns the maximum priority that the queue was declared with.
func (s *topology) MaxPriority(queue string) uint8 {
	if p := s.queues[queue]; p != nil {
		return p.spec.MaxPriority
	}
	return 0
}
