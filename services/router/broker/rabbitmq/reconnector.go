//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	dialTimeout = 5 * time.Second
	// heartbeat is the AMQP heartbeat interval. A peer that misses three is considered dead.
	heartbeat = 3 * time.Second
	// retryInterval is the pause before a failed request is repeated.
	retryInterval = 100 * time.Millisecond
	// roleProbe is the role of the connections that probe queues.
	roleProbe = "probe"
)

// reconnector maintains one connection and tracks whether the broker blocks its publishes.
type reconnector struct {
	driverutil.Reconnector[*connection]

	owner   *links
	role    string
	since   atomic.Pointer[time.Time] // when the last connection was established
	blocked atomic.Pointer[string]    // the broker's reason for blocking publishes, or nil
	refused atomic.Bool               // a failed dial was logged since the last connection
}

// connection is an AMQP connection and its underlying socket.
type connection struct {
	*amqp.Connection
	socket  net.Conn
	address string // host and port
}

// version returns the RabbitMQ version of the connected node.
func (c *connection) version() string {
	version, _ := c.Properties["version"].(string)
	return version
}

func newReconnector(owner *links, role string) *reconnector {
	l := &reconnector{owner: owner, role: role}
	l.Dial = func(ctx context.Context) (*connection, error) { return owner.dial(ctx, role) }
	l.Watch, l.OnConnect, l.OnError, l.Eager = l.watch, l.onConnect, l.onError, true
	l.since.Store(&time.Time{})
	return l
}

// watch blocks until the connection closes and returns the reason.
func (l *reconnector) watch(ctx context.Context, conn *connection) error {
	defer conn.abort()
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
			return closeError(err)
		case <-ctx.Done():
			l.close(conn)
			return ctx.Err()
		}
	}
}

// close performs the closing handshake, unless the broker is not reading from the connection. The
// library's own deadline does not limit the handshake, because each heartbeat extends it.
func (l *reconnector) close(conn *connection) {
	if l.blocked.Load() != nil {
		return
	}
	defer time.AfterFunc(dialTimeout, conn.abort).Stop()
	if err := conn.Close(); err != nil {
		l.owner.Log.Debug("failed to close connection", "error", err)
	}
}

// abort closes the socket. That ends the writes that wait for the broker to read, which would otherwise
// keep the library from closing their channels.
func (c *connection) abort() {
	c.socket.Close() //nolint:errcheck // it may be closed already
}

// closeError returns the reason a connection or channel closed. It is never nil.
func closeError(err *amqp.Error) error {
	if err == nil {
		return amqp.ErrClosed
	}
	return err
}

func (l *reconnector) onConnect(conn *connection) {
	l.owner.Log.Log(context.Background(), l.logLevel(slog.LevelInfo), "connected", "connection", l.role, "address", conn.address)
	l.since.Store(new(time.Now()))
	l.blocked.Store(nil)
	l.refused.Store(false)
}

// logLevel returns the level at which to log a change of the connection's state. After its first connection, a
// probe connection uses the debug level, because RabbitMQ closes it each time that a probe reaches a queue that
// is not running.
func (l *reconnector) logLevel(usual slog.Level) slog.Level {
	if l.role == roleProbe && !l.since.Load().IsZero() {
		return slog.LevelDebug
	}
	return usual
}

// age returns the time since the connection was established.
func (l *reconnector) age() time.Duration { return time.Since(*l.since.Load()) }

// onError logs a lost connection. It also logs the first failed dial while the control connection is
// open, because the broker then counts as available and no other log line reports the failure.
func (l *reconnector) onError(err error, lost bool) {
	switch {
	case lost:
		l.owner.Log.Log(context.Background(), l.logLevel(slog.LevelWarn), "broker connection lost; reconnecting",
			"connection", l.role, "address", l.owner.Address, "error", err)
	case l.owner.control.unreachable() == nil && !l.refused.Swap(true):
		l.owner.Log.Warn("failed to open an additional broker connection; retrying", "connection", l.role, "address", l.owner.Address, "error", err)
	}
}

func (l *reconnector) setBlocked(now amqp.Blocking) {
	if !now.Active {
		l.blocked.Store(nil)
		l.owner.Log.Info("broker is no longer blocking publishes", "address", l.owner.Address)
		return
	}
	l.blocked.Store(&now.Reason)
	l.owner.Log.Warn("broker is low on resources and is blocking publishes", "address", l.owner.Address, "reason", now.Reason)
}

// unavailable returns the reason publishing is impossible, or nil.
func (l *reconnector) unavailable() error {
	err := l.unreachable()
	if reason := l.blocked.Load(); err == nil && reason != nil {
		return l.owner.FullError("is blocking publishes (%s); free resources on the broker and retry", *reason)
	}
	return err
}

// unreachable returns the reason there is no connection, or nil.
func (l *reconnector) unreachable() error {
	if _, err := l.Current(); err != nil {
		return l.owner.UnavailableError(err)
	}
	return nil
}

// channel opens a channel. It waits for the connection until ctx ends.
func (l *reconnector) channel(ctx context.Context) (ch *amqp.Channel, err error) {
	_, ended := l.Await(ctx, func(conn *connection) bool {
		if ch, err = conn.Channel(); errors.Is(err, amqp.ErrChannelMax) {
			err = fmt.Errorf("%w: the %s connection needs more than %d channels; raise channel_max on the broker", err, l.role, conn.Config.ChannelMax)
		}
		return !errors.Is(err, amqp.ErrClosed)
	})
	if ended != nil {
		return nil, ended
	}
	return ch, err
}
