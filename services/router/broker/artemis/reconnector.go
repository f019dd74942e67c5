//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

const (
	minBackoff = 100 * time.Millisecond // delay before reconnecting
	maxBackoff = 3 * time.Second
	// stableConnAge is the connection lifetime after which the backoff is reset.
	stableConnAge = 5 * time.Second
)

// reconnector maintains one connection and redials when it is lost.
type reconnector struct {
	b    *Broker
	role string
	// prepare initializes each new connection. finish runs at shutdown and returns once the
	// connection's users have sent their last frames. Either may be nil.
	prepare func(ctx context.Context, conn *connection) error
	finish  func()
	begin   sync.Once
	epoch   atomic.Uint64 // counts connections

	mu      sync.Mutex
	conn    *connection // nil while disconnected
	err     error       // the cause of the disconnection
	changed chan struct{}
	waiting []*outgoing // frames waiting for a connection
}

func newReconnector(b *Broker, role string) *reconnector {
	return &reconnector{b: b, role: role, changed: make(chan struct{}), err: errors.New("not connected yet")}
}

// start keeps the connection open until ctx ends. Only the first call has an effect.
func (l *reconnector) start(ctx context.Context) {
	l.begin.Do(func() { l.b.running.Go(func() { l.run(ctx) }) })
}

func (l *reconnector) run(ctx context.Context) {
	wait := minBackoff
	for { // run once even if ctx has ended, to close an existing connection
		start := time.Now()
		conn, err := l.current(ctx)
		if err == nil {
			err = l.watch(ctx, conn)
		}
		if ctx.Err() != nil {
			break
		}
		l.setError(err)
		if time.Since(start) > stableConnAge {
			wait = minBackoff
		}
		remote.Sleep(ctx, wait/2+rand.N(wait/2)) //nolint:gosec // jitter needs no secure randomness
		wait = min(2*wait, maxBackoff)
	}
	l.setError(errClosed)
}

// current returns the connection, dialing if there is none.
func (l *reconnector) current(ctx context.Context) (*connection, error) {
	l.mu.Lock()
	conn := l.conn
	l.mu.Unlock()
	if conn != nil {
		return conn, nil
	}
	conn, err := l.b.dial(ctx, l.role)
	if err != nil {
		return nil, err
	}
	if l.prepare != nil {
		if err := l.prepare(ctx, conn); err != nil {
			conn.abort(err, "")
			conn.running.Wait()
			return nil, err
		}
	}
	l.setConn(conn)
	return conn, nil
}

// watch blocks until the connection ends and returns the reason.
func (l *reconnector) watch(ctx context.Context, conn *connection) error {
	select {
	case <-conn.done:
		conn.running.Wait()
	case <-ctx.Done():
		if l.finish != nil {
			l.finish()
		}
		conn.close()
	}
	return conn.ended()
}

func (l *reconnector) setConn(conn *connection) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.epoch.Add(1)
	l.conn, l.err = conn, nil
	for _, o := range l.waiting {
		conn.send(o.frame, o.done)
	}
	l.waiting = nil
	l.notifyLocked()
	l.b.log.Debug("connected", "connection", l.role, "address", l.b.Address)
}

// setError records a failed or lost connection and fails the frames waiting for it.
func (l *reconnector) setError(err error) {
	l.mu.Lock()
	if l.conn != nil && !errors.Is(err, errClosed) {
		l.b.lossLogger()("broker connection lost; reconnecting", "connection", l.role, "address", l.b.Address, "error", err)
	}
	l.conn, l.err = nil, err
	waiting := l.waiting
	l.waiting = nil
	l.notifyLocked()
	l.mu.Unlock()
	for _, o := range waiting {
		o.done(fmt.Errorf("%w (%w)", remote.ErrNotWritten, err))
	}
}

// notifyLocked wakes the goroutines waiting for a state change. l.mu must be held.
func (l *reconnector) notifyLocked() {
	close(l.changed)
	l.changed = make(chan struct{})
}

// live returns the open connection, or the reason there is none.
func (l *reconnector) live() (*connection, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.err
	if l.conn != nil {
		if err = l.conn.ended(); err == nil {
			return l.conn, nil
		}
	}
	return nil, l.b.UnavailableError(err)
}

// send sends a frame with a receipt, or queues it until the next connection attempt completes.
func (l *reconnector) send(f *frame.Frame, done func(err error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != nil {
		l.conn.send(f, done)
		return
	}
	l.waiting = append(l.waiting, &outgoing{frame: f, done: done})
}

// connection waits for the connection until ctx ends.
func (l *reconnector) connection(ctx context.Context) (*connection, error) {
	for {
		l.mu.Lock()
		conn, changed := l.conn, l.changed
		l.mu.Unlock()
		if conn != nil && conn.ended() == nil {
			return conn, nil
		}
		select {
		case <-changed:
		case <-time.After(maxBackoff):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
