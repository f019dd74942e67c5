package client

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// leaseTTL exceeds clientwire.KeepaliveInterval, at which the lease is renewed. It is well below
	// clientwire.KeepaliveTimeout, after which the routers reassign a worker's deliveries.
	leaseTTL = 7 * time.Second
	// leaseRetryInterval is the time between heartbeats after a failed renewal.
	leaseRetryInterval = time.Second
	// slowRoundTrip is the duration from which the lease expires between two consecutive renewals.
	slowRoundTrip = leaseTTL / 2
)

// lease tracks whether the client has been in continuous contact with NATS. Each
// uninterrupted period is a term. A delivery received in an earlier term may have
// waited in a buffer while it was reassigned.
type lease struct {
	state        atomic.Pointer[leaseState]
	wakeup       chan struct{}
	slowRenewals atomic.Int32 // consecutive round trips of at least slowRoundTrip on the current connection
}

type leaseState struct {
	term    uint64
	renewed time.Time // start of the last successful round trip
}

// leaseConn is the part of nats.Conn that renews a lease.
type leaseConn interface {
	FlushWithContext(ctx context.Context) error
	Barrier(f func()) error
}

func newLease() *lease {
	l := &lease{wakeup: make(chan struct{}, 1)}
	l.state.Store(&leaseState{renewed: time.Now()})
	return l
}

// isFresh reports whether the lease was renewed within leaseTTL. It checks the wall clock too,
// because the monotonic clock stops while the machine is suspended.
func (s *leaseState) isFresh() bool {
	now := time.Now()
	return now.Sub(s.renewed) < leaseTTL && now.Unix()-s.renewed.Unix() <= int64(leaseTTL/time.Second)
}

func (l *lease) term() uint64 { return l.state.Load().term }

// covers reports whether term is the current term and has not expired.
func (l *lease) covers(term uint64) bool {
	s := l.state.Load()
	return s.term == term && s.isFresh()
}

// isSlow reports whether the link is too slow to keep the lease. One slow round trip can be a pause of either side.
func (l *lease) isSlow() bool { return l.slowRenewals.Load() >= 2 }

// expire ends the current term after a disconnect.
func (l *lease) expire() {
	l.slowRenewals.Store(0)
	for {
		if s := l.state.Load(); l.state.CompareAndSwap(s, &leaseState{term: s.term}) {
			return
		}
	}
}

// run calls heartbeat after each interval and on each wakeup, until ctx ends. heartbeat reports whether it has
// renewed the lease.
func (l *lease) run(ctx context.Context, interval func() time.Duration, heartbeat func(context.Context) bool) {
	next := time.NewTimer(interval())
	defer next.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-next.C:
		case <-l.wakeup:
		}
		next.Reset(interval())
		if !heartbeat(ctx) {
			next.Reset(min(interval(), leaseRetryInterval))
		}
	}
}

// renew makes one round trip. It starts a new term if the lease had expired.
func (l *lease) renew(ctx context.Context, nc leaseConn) bool {
	ctx, cancel := context.WithTimeout(ctx, leaseTTL)
	defer cancel()
	previous := l.state.Load()
	next := &leaseState{term: previous.term, renewed: time.Now()}
	err := nc.FlushWithContext(ctx)
	if time.Since(next.renewed) >= slowRoundTrip {
		l.slowRenewals.Add(1)
	} else {
		l.slowRenewals.Store(0)
	}
	if err != nil {
		return false
	}
	if !previous.isFresh() {
		// After the flush, older deliveries may still be queued in their NATS subscriptions. Wait
		// for those callbacks to run before starting the new term, so that the deliveries are
		// tagged with the old one.
		received := make(chan struct{})
		if nc.Barrier(func() { close(received) }) != nil || !waitFor(ctx, received, leaseTTL) {
			return false
		}
		next.term++
	}
	return l.state.CompareAndSwap(previous, next)
}

// trySignal wakes the receiver of c unless a signal is already pending.
func trySignal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
