//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"net"
	"net/url"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// links owns the driver's long-lived connections and their channel pools, and dials additional connections.
type links struct {
	*driverutil.Base
	// During a resource alarm, RabbitMQ stops reading from a connection that publishes. All publishes
	// therefore use out, and nothing else does.
	out        *reconnector
	control    *reconnector   // declares, binds and deletes queues
	inspection *reconnector   // counts and browses queues
	probeLinks []*reconnector // each probes one queue at a time
	in         linkPool       // the connections for consumers
	managers   chan *managementClient
	probes     chan *managementClient
	inspectors chan *managementClient
}

// newLinks returns links that are not connected yet.
func newLinks(base *driverutil.Base) *links {
	l := &links{Base: base}
	l.out, l.control, l.inspection = newReconnector(l, "publish"), newReconnector(l, "control"), newReconnector(l, "inspect")
	l.in.newLink = l.startConsumerLink
	for range probePoolSize {
		l.probeLinks = append(l.probeLinks, newReconnector(l, roleProbe))
	}
	l.managers = newClientPool(managementPoolSize, l.control)
	l.inspectors = newClientPool(managementPoolSize, l.inspection)
	l.probes = newClientPool(probePoolSize, l.probeLinks...)
	return l
}

// startConsumerLink starts another connection for consumers.
func (l *links) startConsumerLink() *reconnector {
	link := newReconnector(l, "consume")
	l.Running.Go(func() { link.Run(l.Ctx) })
	return link
}

// dial connects to the first address that accepts the login.
func (l *links) dial(ctx context.Context, role string) (conn *connection, err error) {
	err = l.Endpoints.Try(ctx, func(ctx context.Context, at *url.URL) (err error) {
		conn, err = l.dialAddress(ctx, at, role)
		return err
	})
	return conn, err
}

func (l *links) dialAddress(ctx context.Context, at *url.URL, role string) (*connection, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	socket, err := dialer.DialContext(ctx, "tcp", at.Host)
	if err != nil {
		return nil, err
	}
	result := connection{socket: socket, address: at.Host}
	// Closing the socket keeps a dead peer from blocking the handshake.
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { socket.Close() }) //nolint:errcheck // it only interrupts the handshake
	result.Connection, err = amqp.DialConfig(at.String(), amqp.Config{
		TLSClientConfig: l.tlsConfig(at),
		SASL:            l.mechanisms(at),
		Heartbeat:       heartbeat,
		Properties:      amqp.Table{"connection_name": "waybill " + role, "product": "waybill"},
		Dial:            func(string, string) (net.Conn, error) { return socket, nil },
	})
	if !stop() {
		return nil, ctx.Err()
	}
	if err != nil {
		socket.Close() //nolint:errcheck // the library may have closed it already
		return nil, err
	}
	return &result, nil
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
// unreachable.
func (l *links) manage(ctx context.Context, f func(ch *amqp.Channel) error) error {
	return withChannel(ctx, l.managers, f)
}

// inspect runs a read-only request on the inspection connection. RabbitMQ closes a connection
// that touches a quorum queue during its creation or deletion, which also fails the requests
// for other queues. The request is therefore repeated while the broker is reachable.
func (l *links) inspect(ctx context.Context, f func(ch *amqp.Channel) error) (err error) {
	for range maxProbeAttempts {
		err = withChannel(ctx, l.inspectors, f)
		e, ok := errors.AsType[*amqp.Error](err)
		if err == nil || ok && e.Recover || l.control.unreachable() != nil || !driverutil.Sleep(ctx, probeRetryDelay) {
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
		if err := d.link.unreachable(); err != nil {
			return err
		}
		ch, err := d.link.channel(ctx)
		if err != nil {
			return d.link.owner.Wrap("failed to open a channel", err)
		}
		d.ch = ch
	}
	err := f(d.ch)
	if _, isAMQP := errors.AsType[*amqp.Error](err); isAMQP && !d.ch.IsClosed() {
		err = errors.Join(err, d.ch.Close())
	}
	return err
}
