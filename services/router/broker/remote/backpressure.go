package remote

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	// One write per probe interval reaches a full destination. The interval doubles from
	// minProbeInterval to maxProbeInterval.
	minProbeInterval = 50 * time.Millisecond
	maxProbeInterval = time.Second
	// recoveryPeriod is how long a destination must accept writes before its recovery is logged. A queue
	// that is drained while it is at its limit alternates between accepting and refusing.
	recoveryPeriod = 5 * time.Second
	// refusalTTL is how long a destination counts as full after its last refusal, if nothing is written
	// to it.
	refusalTTL = 2 * time.Minute
)

// backpressure tracks the destinations for which a broker has returned driver.ErrFull. A refusal can
// cost a connection, so most writes to such a destination fail without reaching the broker. It is safe
// for concurrent use.
type backpressure struct {
	owner *Broker
	count atomic.Int64 // the length of full, so that writes normally need no lock

	mu   sync.Mutex
	full map[writeTarget]*refusal
}

// writeTarget is a queue, its dead-letter queue, or a topic.
type writeTarget struct {
	destination
	deadLetters bool
}

func targetOf(w *driver.Outgoing) writeTarget {
	return writeTarget{destination{w.Queue, w.Topic}, w.Kind == driver.KindDeadLetter}
}

// refusal is the state of a destination that has refused a write.
type refusal struct {
	err       error // nil if the last write was accepted
	intervals backoff.BackOff
	nextProbe time.Time
	expires   time.Time
}

// admit returns the last refusal of w's destination, or nil if w should be written.
func (p *backpressure) admit(w *driver.Outgoing) error {
	if p.count.Load() == 0 {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.full[targetOf(w)]
	if r == nil || r.err == nil {
		return nil
	}
	if time.Now().Before(r.nextProbe) {
		return r.err
	}
	r.nextProbe = time.Now().Add(r.intervals.NextBackOff())
	return nil
}

// accepted records that the broker has confirmed w.
func (p *backpressure) accepted(w *driver.Outgoing) {
	if p.count.Load() == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.full[targetOf(w)]; r != nil && r.err != nil {
		r.err, r.expires = nil, time.Now().Add(recoveryPeriod)
	}
}

// refused records that the destination of w is full.
func (p *backpressure) refused(w *driver.Outgoing, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	to := targetOf(w)
	r := p.full[to]
	if r == nil {
		r = &refusal{}
		p.full[to] = r
		p.count.Add(1)
		p.owner.log.Warn("broker is refusing writes to a full destination", "queue", to.queue, "topic", to.topic, "dead_letters", to.deadLetters, "error", err)
		p.owner.running.Go(func() {
			for driverutil.Sleep(p.owner.ctx, time.Second) {
				if p.expire(to) {
					return
				}
			}
		})
	}
	if r.err == nil {
		r.intervals = driverutil.NewBackoff(minProbeInterval, maxProbeInterval)
		r.nextProbe = time.Now().Add(r.intervals.NextBackOff())
	}
	r.err, r.expires = err, time.Now().Add(refusalTTL)
}

// expire deletes the state of a destination if it has expired, and reports whether it did.
func (p *backpressure) expire(to writeTarget) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.full[to]
	if time.Now().Before(r.expires) {
		return false
	}
	delete(p.full, to)
	p.count.Add(-1)
	p.owner.log.Info("broker has stopped refusing writes to a destination", "queue", to.queue, "topic", to.topic, "dead_letters", to.deadLetters, "last_write_accepted", r.err == nil)
	return true
}

// warnings returns the refusal of each full destination.
func (p *backpressure) warnings() (all []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.full {
		if r.err != nil {
			all = append(all, protocol.AsError(r.err).Message)
		}
	}
	return all
}

// recordWrite updates the broker's backpressure with the result of a write. The driver's Health
// reports a limit that applies to the whole broker, so such a refusal is not recorded.
func (s *shardEnv) recordWrite(w *driver.Outgoing, err error) {
	switch {
	case err == nil:
		s.owner.pressure.accepted(w)
	case errors.Is(err, driver.ErrFull) && s.conn.Unavailable() == nil:
		s.owner.pressure.refused(w, err)
	}
}
