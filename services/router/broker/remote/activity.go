package remote

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// receivingFor is how long after a delivery a queue counts as being consumed.
const receivingFor = 2 * time.Second

// Activity implements broker.RemoteQueues.
func (s *Store) Activity(queue string) broker.Activity {
	p := s.places[queue]
	if p == nil {
		return broker.Activity{}
	}
	return broker.Activity{
		Arrivals: int64(p.came), Prefetch: int64(p.demand.Window),
		Receiving:   time.Since(p.lastArrival) < receivingFor,
		Unconfirmed: time.Since(p.lastUnconfirmed) < protocol.DedupWindow,
		Transit:     s.host.Away.transit(queue, p.inheritedDelays),
	}
}

// ClearTransit implements broker.RemoteQueues.
func (s *Store) ClearTransit(queue string) {
	if p := s.places[queue]; p != nil {
		p.inheritedDelays = false
		s.host.Away.forget(queue)
	}
}

// transit returns how long the broker may take to move a due copy back to the queue, or 0
// if no copy is due. The due times of copies inherited from a previous owner are unknown.
func (a *Away) transit(queue string, inherited bool) time.Duration {
	if a == nil {
		return 0
	}
	if inherited {
		return a.way
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if of, now := a.queues[queue], time.Now(); of != nil {
		for _, due := range of.copies {
			if !due.After(now) {
				return a.way
			}
		}
	}
	return 0
}
