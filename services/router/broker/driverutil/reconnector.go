package driverutil

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Reconnector maintains one connection of type C and redials with backoff when it is lost. The
// exported fields are set before its first use. The zero value of C means no connection.
type Reconnector[C comparable] struct {
	// Dial opens a connection.
	Dial func(ctx context.Context) (C, error)
	// Watch blocks until the connection is lost and returns the reason. If ctx ends first, it closes
	// the connection. If the broker closed the connection only to refuse a message, the reason matches
	// driver.ErrRejected, and the next dial is not delayed.
	Watch func(ctx context.Context, conn C) error
	// OnConnect is called for each new connection, before Current returns it.
	OnConnect func(conn C)
	// OnError is called after a failed dial, and with lost set after a lost connection.
	OnError func(err error, lost bool)
	// Eager redials without a delay after a lost connection.
	Eager bool
	// Epoch is incremented for each new connection. A driver may also increment it whenever the
	// broker may have lost queues or bindings.
	Epoch atomic.Uint64

	mu      sync.Mutex
	conn    C
	err     error         // the cause of the disconnection
	changed chan struct{} // closed on the next state change; nil if nothing waits for it
}

var errNotConnected = errors.New("not connected yet")

// Run keeps the connection open until ctx ends. It starts with the connection passed to Set, if any,
// and closes it even if ctx has already ended.
func (r *Reconnector[C]) Run(ctx context.Context) {
	delays := NewReconnectBackoff()
	for {
		start := time.Now()
		conn, err := r.connect(ctx)
		connected := err == nil
		if connected {
			err = r.Watch(ctx, conn)
		}
		if ctx.Err() != nil {
			return
		}
		r.Fail(err)
		if connected && (r.Eager || errors.Is(err, driver.ErrRejected)) {
			delays.Reset()
			continue
		}
		if time.Since(start) > stableAge {
			delays.Reset()
		}
		if !Sleep(ctx, delays.NextBackOff()) {
			return
		}
	}
}

// connect returns the connection, dialing if there is none.
func (r *Reconnector[C]) connect(ctx context.Context) (C, error) {
	conn, err := r.Current()
	if err == nil {
		return conn, nil
	}
	if conn, err = r.Dial(ctx); err == nil {
		r.Set(conn)
	}
	return conn, err
}

// Set makes conn the current connection.
func (r *Reconnector[C]) Set(conn C) {
	r.OnConnect(conn)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Epoch.Add(1)
	r.setLocked(conn, nil)
}

// Fail discards the current connection, if any, and records err as the cause.
func (r *Reconnector[C]) Fail(err error) {
	var none C
	r.mu.Lock()
	lost := r.conn != none
	r.setLocked(none, err)
	r.mu.Unlock()
	r.OnError(err, lost)
}

func (r *Reconnector[C]) setLocked(conn C, err error) {
	r.conn, r.err = conn, err
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// Current returns the connection, or the reason there is none. The connection may have just been
// lost.
func (r *Reconnector[C]) Current() (C, error) {
	var none C
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn == none {
		return none, cmp.Or(r.err, errNotConnected)
	}
	return r.conn, nil
}

// Await waits for a connection that usable accepts, or until ctx ends.
func (r *Reconnector[C]) Await(ctx context.Context, usable func(conn C) bool) (C, error) {
	var none C
	for {
		r.mu.Lock()
		if r.changed == nil {
			r.changed = make(chan struct{})
		}
		conn, changed := r.conn, r.changed
		r.mu.Unlock()
		if conn != none && usable(conn) {
			return conn, nil
		}
		select {
		case <-changed:
		case <-time.After(maxBackoff):
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}
