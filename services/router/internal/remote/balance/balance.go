// Package balance decides whether a remote broker still holds the messages that a
// queue's counters expect.
//
// A broker's depth is a sample, and it can be too low for a while although nothing is
// lost. An Account therefore draws a conclusion only from a shortfall that persists.
package balance

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	// minSamples is the number of samples that must show a shortfall to confirm it.
	minSamples = 3
	// maxUnsupported is how long a suspected shortfall is kept while only inexact samples arrive
	// and none of them shows it.
	maxUnsupported = 10 * time.Second
)

// Sample is one comparison of a queue's counters with its brokers.
type Sample struct {
	At time.Time
	// Shortfall is the number of expected messages minus the number found. A negative
	// value is a surplus. Unless Exact is set, Shortfall is a lower bound.
	Shortfall int64
	// Exact reports that no message moved while the sample was taken.
	Exact bool
	// Arrivals is the number of deliveries that the router that owns the queue has received from
	// the brokers. Idle reports that no delivery has arrived recently.
	Arrivals int64
	Idle     bool
	// Drained reports that the brokers hold nothing except dead letters.
	Drained bool
	// Unacked is the number of messages that a broker reports as delivered to another
	// consumer. They are part of Shortfall, but they are not lost.
	Unacked int64
	// Transit is how long the broker may take to move a delayed message back to its queue, or to
	// requeue the deliveries of a dead connection. It is used instead of driver.MaxDepthLag if it is longer.
	Transit time.Duration
	// ExternalConsumers reports that other programs are declared to consume the queue.
	ExternalConsumers bool
}

// Account is the reconciliation state of one queue. The zero value is a balanced queue
// with reliable counters. An Account is not safe for concurrent use.
type Account struct {
	// Missing is the confirmed, unexplained shortfall. It decreases if messages reappear.
	Missing int64

	suspect suspectedShortfall
	// uncertain is set while the counters may lack updates.
	uncertain bool
	// matched is set once uncertain counters have agreed with the brokers, and matchedAt is
	// Sample.Arrivals at that time. The match holds only until the next delivery arrives, because a
	// duplicate on the broker can offset a lost counter update until the duplicate is delivered and
	// dropped.
	matched   bool
	matchedAt int64
}

// suspectedShortfall is a shortfall in excess of Account.Missing that is not confirmed yet.
type suspectedShortfall struct {
	messages    int64
	samples     int
	first, last time.Time
}

// Result is the outcome of one sample.
type Result struct {
	// Pending is the shortfall that has not yet persisted long enough to be confirmed. ConfirmIn is
	// how much longer it must persist.
	Pending   int64
	ConfirmIn time.Duration
	// Unverified is a newly confirmed shortfall that uncertain counters or an external
	// consumer can explain. The caller must add it to the queue's counters.
	Unverified int64
	// Uncertain reports that the counters may lack updates.
	Uncertain bool
}

// MarkUncertain records that counter updates may have been lost, as in an unclean failover.
func (a *Account) MarkUncertain() { a.uncertain, a.matched = true, false }

// Uncertain reports whether the queue has not been seen drained since MarkUncertain.
func (a *Account) Uncertain() bool { return a.uncertain }

// Unresolved reports whether the account needs more samples to reach a conclusion.
func (a *Account) Unresolved(arrivals int64) bool {
	return a.suspect.messages > 0 || a.unreliable(arrivals)
}

// Interrupt discards the unconfirmed shortfall, which restarts its confirmation window. Call it
// when a broker is unavailable, because that time must not count toward the window.
func (a *Account) Interrupt() { a.suspect = suspectedShortfall{} }

func (a *Account) unreliable(arrivals int64) bool {
	return a.uncertain && (!a.matched || a.matchedAt != arrivals)
}

// Observe updates the account with a sample.
func (a *Account) Observe(s *Sample) Result {
	shortfall := s.Shortfall - s.Unacked
	if s.Exact {
		a.Missing = min(a.Missing, max(shortfall, 0))
	}
	excess := shortfall - a.Missing
	a.suspect.observe(s, excess)

	var r Result
	window := max(driver.MaxDepthLag, s.Transit)
	if a.suspect.samples >= minSamples && a.suspect.last.Sub(a.suspect.first) >= window {
		if s.ExternalConsumers || a.unreliable(s.Arrivals) {
			r.Unverified = a.suspect.messages
		} else {
			a.Missing += a.suspect.messages
		}
		excess -= a.suspect.messages
		a.Interrupt()
		a.suspect.observe(s, excess)
	}
	if r.Pending = a.suspect.messages; r.Pending > 0 {
		r.ConfirmIn = max(0, window-s.At.Sub(a.suspect.first))
	}
	if s.Exact {
		r.Pending += max(0, min(s.Unacked, s.Shortfall))
	}
	if a.uncertain && s.Exact && s.Idle && r.Pending == 0 {
		a.uncertain, a.matched, a.matchedAt = !s.Drained, true, s.Arrivals
	}
	r.Uncertain = a.uncertain
	return r
}

func (p *suspectedShortfall) observe(s *Sample, excess int64) {
	switch {
	case excess <= 0:
		if s.Exact || s.At.Sub(p.last) > maxUnsupported {
			*p = suspectedShortfall{}
		}
	case p.messages == 0, s.Exact && excess < p.messages: // a shrinking shortfall means that messages are still reappearing, so restart the window
		*p = suspectedShortfall{messages: excess, samples: 1, first: s.At, last: s.At}
	default:
		p.messages, p.last = min(p.messages, excess), s.At
		p.samples++
	}
}
