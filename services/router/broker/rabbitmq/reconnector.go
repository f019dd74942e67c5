//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	dialTimeout = 5 * time.Second
	// heartbeat is the AMQP heartbeat interval. A peer that misses three is considered dead.
	heartbeat  = 3 * time.Second
	minBackoff = 100 * time.Millisecond // delay before reconnecting
	maxBackoff = 3 * time.Second
)

// reconnector maintains one connection and redials when it is lost.
type reconnector struct {
	b        *Broker
	role     string
	channels atomic.Int64
	epoch    atomic.Uint64 // see remote.Conn.Epoch

	mu      sync.Mutex
	conn    *connection   // nil while disconnected
	since   time.Time     // when conn was established
	err     error         // the cause of the disconnection
	blocked string        // the broker's reason for blocking publishes, if any
	changed chan struct{} // closed on the next state change
}

// connection is an AMQP connection and its underlying socket.
type connection struct {
	*amqp.Connection
	socket *bufferedConn
}

func newReconnector(b *Broker, role string) *reconnector {
	return &reconnector{b: b, role: role, changed: make(chan struct{}), err: errors.New("not connected yet")}
}

func (b *Broker) dial(ctx context.Context, role string) (*connection, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	var result connection
	var err error
	result.Connection, err = amqp.DialConfig(b.o.URL, amqp.Config{
		TLSClientConfig: b.tlsConfig.Clone(),
		Heartbeat:       heartbeat,
		Properties:      amqp.Table{"connection_name": "waybill " + role, "product": "waybill"},
		Dial: func(network, address string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			// The deadline keeps a dead peer from blocking the handshake. The library clears it
			// afterwards.
			result.socket = newBufferedConn(conn)
			return result.socket, conn.SetDeadline(time.Now().Add(dialTimeout))
		},
	})
	if err != nil {
		return nil, err
	}
	return &result, nil
}

// run keeps the connection open until ctx ends.
func (l *reconnector) run(ctx context.Context) {
	wait := minBackoff
	for ctx.Err() == nil {
		conn, err := l.current(ctx)
		if err != nil {
			l.setError(err)
			if !mesh.Sleep(ctx, wait/2+rand.N(wait/2)) { //nolint:gosec // jitter needs no secure randomness
				return
			}
			wait = min(2*wait, maxBackoff)
			continue
		}
		wait = minBackoff
		l.watch(ctx, conn)
	}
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
	if err == nil {
		l.setConn(conn)
	}
	return conn, err
}

// watch blocks until the connection closes.
func (l *reconnector) watch(ctx context.Context, conn *connection) {
	closed := conn.NotifyClose(make(chan *amqp.Error, 1))
	blocked := conn.NotifyBlocked(make(chan amqp.Blocking, 1))
	for {
		select {
		case now, open := <-blocked:
			if !open {
				blocked = nil
				continue
			}
			l.setBlocked(now)
		case err := <-closed:
			l.drop(conn, closeError(err))
			return
		case <-ctx.Done():
			if err := conn.CloseDeadline(time.Now().Add(dialTimeout)); err != nil {
				l.b.log.Debug("failed to close connection", "error", err)
			}
			return
		}
	}
}

// closeError returns the reason a connection or channel closed. It is never nil.
func closeError(err *amqp.Error) error {
	if err == nil {
		return amqp.ErrClosed
	}
	return err
}

func (l *reconnector) setConn(conn *connection) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.epoch.Add(1)
	again := l.err != nil && l.conn == nil
	l.conn, l.since, l.err, l.blocked = conn, time.Now(), nil, ""
	l.notifyLocked()
	if again {
		l.b.log.Info("connected", "connection", l.role, "address", l.b.Address)
	}
}

// age returns the time since the connection was established.
func (l *reconnector) age() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.since)
}

// drop discards a closed connection.
func (l *reconnector) drop(conn *connection, err error) {
	l.mu.Lock()
	if l.conn == conn {
		l.conn = nil
	}
	l.mu.Unlock()
	l.setError(err)
}

func (l *reconnector) setError(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.b.log.Warn("broker connection lost; reconnecting", "connection", l.role, "address", l.b.Address, "error", err)
	}
	l.err = err
	l.notifyLocked()
}

func (l *reconnector) setBlocked(now amqp.Blocking) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.blocked = ""
	if now.Active {
		l.blocked = now.Reason
		l.b.log.Warn("broker is low on resources and is blocking publishes", "address", l.b.Address, "reason", now.Reason)
	}
	l.notifyLocked()
}

// notifyLocked wakes the goroutines waiting for a state change. l.mu must be held.
func (l *reconnector) notifyLocked() {
	close(l.changed)
	l.changed = make(chan struct{})
}

// unavailable returns the reason publishing is impossible, or nil.
func (l *reconnector) unavailable() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.conn == nil:
		return l.b.UnavailableError(l.err)
	case l.blocked != "":
		return l.b.Errorf(protocol.CodeUnavailable, "is blocking publishes (%s); free resources on the broker and retry", l.blocked)
	}
	return nil
}

// unreachable returns the reason there is no connection, or nil.
func (l *reconnector) unreachable() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == nil {
		return l.b.UnavailableError(l.err)
	}
	return nil
}

// channel opens a channel. It waits for the connection until ctx ends.
func (l *reconnector) channel(ctx context.Context) (*amqp.Channel, error) {
	for {
		l.mu.Lock()
		conn, changed := l.conn, l.changed
		l.mu.Unlock()
		if conn != nil {
			ch, err := conn.Channel()
			if err == nil || !errors.Is(err, amqp.ErrClosed) {
				return ch, err
			}
		}
		select {
		case <-changed:
		case <-time.After(maxBackoff):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// batchWrites combines the frames that f writes into one socket write.
func (l *reconnector) batchWrites(f func()) {
	l.mu.Lock()
	conn := l.conn
	l.mu.Unlock()
	if conn == nil {
		f()
		return
	}
	conn.socket.batchWrites(f)
}

// managementClient is a channel for one synchronous request at a time. A broker error closes the
// channel, and the next request opens a new one.
type managementClient struct {
	link *reconnector
	ch   *amqp.Channel
}

// managementPoolSize is the number of concurrent management requests.
const managementPoolSize = 12

// newClientPool returns a pool of n clients, distributed round-robin over links.
func newClientPool(n int, links ...*reconnector) chan *managementClient {
	all := make(chan *managementClient, n)
	for i := range n {
		all <- &managementClient{link: links[i%len(links)]}
	}
	return all
}

// manage runs f with exclusive use of a management channel. It returns UNAVAILABLE if the broker is
// unavailable.
func (b *Broker) manage(ctx context.Context, f func(ch *amqp.Channel) error) error {
	return withChannel(ctx, b.managers, f)
}

// inspect runs a read-only request on the inspection connection. RabbitMQ closes a connection
// that touches a quorum queue during its creation or deletion, which also fails the requests
// for other queues. The request is therefore repeated while the broker is reachable.
func (b *Broker) inspect(ctx context.Context, f func(ch *amqp.Channel) error) (err error) {
	for range maxProbeAttempts {
		err = withChannel(ctx, b.inspectors, f)
		e, ok := errors.AsType[*amqp.Error](err)
		if err == nil || ok && e.Recover || b.out.unreachable() != nil || !mesh.Sleep(ctx, probeRetryDelay) {
			break
		}
	}
	return err
}

// withChannel runs f with exclusive use of one channel from pool.
func withChannel(ctx context.Context, pool chan *managementClient, f func(ch *amqp.Channel) error) error {
	select {
	case d := <-pool:
		defer func() { pool <- d }()
		return d.do(ctx, f)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (d *managementClient) do(ctx context.Context, f func(ch *amqp.Channel) error) error {
	if d.ch == nil || d.ch.IsClosed() {
		if err := d.link.unavailable(); err != nil {
			return err
		}
		ch, err := d.link.channel(ctx)
		if err != nil {
			return d.link.b.Wrap("failed to open a channel", err)
		}
		d.ch = ch
	}
	err := f(d.ch)
	if err != nil && !d.ch.IsClosed() && isAMQP(err) {
		err = errors.Join(err, d.ch.Close())
	}
	return err
}

func isAMQP(err error) bool {
	_, is := errors.AsType[*amqp.Error](err)
	return is
}
