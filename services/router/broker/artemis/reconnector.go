//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// reconnector maintains one connection and holds the frames that are sent while it is down.
type reconnector struct {
	driverutil.Reconnector[*connection]

	b    *Broker
	role string
	// prepare initializes each new connection. finish runs at shutdown and returns once the
	// connection's users have sent their last frames. Either may be nil.
	prepare func(ctx context.Context, conn *connection) error
	finish  func()
	failed  func(err error) // if not nil, fails the frames that wait outside the reconnector
	begin   sync.Once
	refused atomic.Bool // a failed dial was logged since the last connection
	// diskFull is set while the broker's full disk prevents this connection. Only Run's goroutine uses it.
	diskFull bool

	mu      sync.Mutex
	conn    *connection // the connection that send uses; nil while disconnected
	waiting []*outgoing // frames waiting for a connection
}

func newReconnector(b *Broker, role string) *reconnector {
	l := &reconnector{b: b, role: role}
	l.Dial, l.Watch, l.OnConnect, l.OnError = l.dial, l.watch, l.onConnect, l.onError
	return l
}

// start keeps the connection open until ctx ends. Only the first call has an effect.
func (l *reconnector) start(ctx context.Context) {
	l.begin.Do(func() {
		l.b.Running.Go(func() {
			l.Run(ctx)
			l.Fail(errClosed)
		})
	})
}

func (l *reconnector) dial(ctx context.Context) (*connection, error) {
	conn, err := l.b.dial(ctx, l.role)
	if err != nil || l.prepare == nil {
		return conn, err
	}
	if err := l.prepare(ctx, conn); err != nil {
		conn.abort(err, "")
		conn.running.Wait()
		return nil, err
	}
	return conn, nil
}

// onConnect sends the waiting frames.
func (l *reconnector) onConnect(conn *connection) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.waiting {
		conn.send(o.frame, o.done)
	}
	l.conn, l.waiting = conn, nil
	l.refused.Store(false)
	l.b.Log.Debug("connected", "connection", l.role, "address", l.b.Address)
	if l.diskFull {
		l.diskFull = false
		l.b.Log.Info("broker is no longer blocking publishes", "address", l.b.Address)
	}
}

// onError fails the waiting frames. After a rejection, they wait for the next connection instead.
func (l *reconnector) onError(err error, lost bool) {
	switch {
	case lost && errors.Is(err, driver.ErrRejected):
		return
	case isDiskFull(err):
		if l == l.b.management.link && !l.diskFull {
			l.diskFull = true
			l.b.Log.Warn("broker is low on resources and is blocking publishes", "address", l.b.Address, "reason", err)
		}
	case lost && !errors.Is(err, errClosed):
		l.b.lossLogger()("broker connection lost; reconnecting", "connection", l.role, "address", l.b.Address, "error", err)
	}
	if !lost && !errors.Is(err, errClosed) && l.b.Unavailable() == nil && !l.refused.Swap(true) { // an outage is logged elsewhere
		l.b.Log.Warn("failed to open an additional broker connection; retrying", "connection", l.role, "address", l.b.Address, "error", err)
	}
	l.mu.Lock()
	waiting := l.waiting
	l.conn, l.waiting = nil, nil
	l.mu.Unlock()
	err = fmt.Errorf("%w (%w)", driver.ErrNotWritten, err)
	if l.failed != nil {
		l.failed(err)
	}
	for _, o := range waiting {
		o.done(err)
	}
}

// live returns the open connection, or the reason there is none.
func (l *reconnector) live() (*connection, error) {
	conn, err := l.Current()
	if err == nil {
		err = conn.ended()
	}
	if isDiskFull(err) {
		return nil, l.b.diskFullError()
	}
	if err != nil {
		return nil, l.b.UnavailableError(err)
	}
	return conn, nil
}

// connection waits for the connection until ctx ends.
func (l *reconnector) connection(ctx context.Context) (*connection, error) {
	return l.Await(ctx, func(conn *connection) bool { return conn.ended() == nil })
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
	if conn.wasRejected() {
		return fmt.Errorf("%w: %w", driver.ErrRejected, conn.ended())
	}
	return conn.ended()
}

// send sends a frame with a receipt, or queues it until the next connection attempt completes.
func (l *reconnector) send(f *frame.Frame, done func(err error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != nil && !l.conn.wasRejected() {
		l.conn.send(f, done)
		return
	}
	l.waiting = append(l.waiting, &outgoing{frame: f, done: done})
}
