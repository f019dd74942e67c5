package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// fakeLeaseConn calls its hooks, if set, from FlushWithContext and Barrier, the two steps of a
// lease renewal.
type fakeLeaseConn struct{ onFlush, onBarrier func() }

func (c fakeLeaseConn) FlushWithContext(context.Context) error {
	if c.onFlush != nil {
		c.onFlush()
	}
	return nil
}

func (c fakeLeaseConn) Barrier(f func()) error {
	if c.onBarrier != nil {
		c.onBarrier()
	}
	f()
	return nil
}

func TestLease_RenewalKeepsTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLease()
		term := l.term()
		interval := func() time.Duration { return clientwire.KeepaliveInterval }
		go l.run(t.Context(), interval, func(ctx context.Context) bool { return l.renew(ctx, fakeLeaseConn{}) })
		<-time.After(time.Minute)
		if !l.covers(term) {
			t.Error("covers() = false after regular renewals, want true")
		}
	})
}

func TestLease_InterruptionEndsTerm(t *testing.T) {
	freeze := func() { <-time.After(leaseTTL) }
	for name, interrupt := range map[string]func(ctx context.Context, l *lease){
		"pause":                     func(context.Context, *lease) { freeze() },
		"disconnect":                func(_ context.Context, l *lease) { l.expire() },
		"pause during renewal":      func(ctx context.Context, l *lease) { l.renew(ctx, fakeLeaseConn{onFlush: freeze}) },
		"disconnect during renewal": func(ctx context.Context, l *lease) { l.renew(ctx, fakeLeaseConn{onFlush: l.expire}) },
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newLease()
			interrupt(t.Context(), l)
			if l.covers(l.term()) {
				t.Errorf("%s: covers() = true before renewal, want false", name)
			}
			buffered := l.term() + 1 // term of a buffered delivery if renew skips the barrier
			l.renew(t.Context(), fakeLeaseConn{onBarrier: func() { buffered = l.term() }})
			if l.covers(buffered) || !l.covers(l.term()) {
				t.Errorf("%s: covers(buffered) = %v, covers(new) = %v; want false, true", name, l.covers(buffered), l.covers(l.term()))
			}
		})
	}
}

func TestLease_IsSlowAfterTwoSlowRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLease()
		slow := func() { l.renew(t.Context(), fakeLeaseConn{onFlush: func() { <-time.After(slowRoundTrip) }}) }
		fast := func() { l.renew(t.Context(), fakeLeaseConn{}) }
		for i, step := range []struct {
			do   func()
			want bool
		}{{slow, false}, {fast, false}, {slow, false}, {slow, true}, {fast, false}, {slow, false}, {slow, true}, {l.expire, false}} {
			step.do()
			if got := l.isSlow(); got != step.want {
				t.Errorf("step %d: isSlow() = %v, want %v", i, got, step.want)
			}
		}
	})
}
