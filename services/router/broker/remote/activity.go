package remote

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// receivingFor is how long after a delivery a queue counts as being consumed.
const receivingFor = 2 * time.Second

// Activity implements broker.RemoteStore.
func (s *Store) Activity(queue string) broker.Activity {
	p := s.queues[queue]
	if p == nil {
		return broker.Activity{}
	}
	return broker.Activity{
		Arrivals: int64(p.arrivals), Prefetch: int64(p.demand.Window),
		Receiving:   time.Since(p.lastArrival) < receivingFor,
		Unconfirmed: time.Since(p.lastUnconfirmed) < protocol.DedupWindow,
		Transit:     s.host.InTransit.transit(queue, p.inheritedDelays),
	}
}

// ClearTransit implements broker.RemoteStore.
func (s *Store) ClearTransit(queue string) {
	if p := s.queues[queue]; p != nil {
		p.inheritedDelays = false
		s.host.InTransit.deleteQueue(queue)
	}
}

// transit returns how long the broker may take to move a due copy back to the queue, or 0
// if no copy is due. The due times of copies inherited from a previous owner are unknown.
func (a *InTransitRetries) transit(queue string, inherited bool) time.Duration {
	if a == nil {
		return 0
	}
	if inherited {
		return a.maxTransit
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if q, now := a.queues[queue], time.Now(); q != nil {
		for _, due := range q.copies {
			if !due.After(now) {
				return a.maxTransit
			}
		}
	}
	return 0
}
