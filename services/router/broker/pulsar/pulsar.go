//go:build !no_pulsar

package pulsar

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	dialTimeout      = 5 * time.Second
	handshakeTimeout = 3 * time.Second
	// callTimeout limits each request to the broker.
	callTimeout = 10 * time.Second
	// keepaliveInterval is the ping interval. A broker that is silent for twice that is considered
	// dead.
	keepaliveInterval = 15 * time.Second
)

// Broker is the driver for one Pulsar namespace.
type Broker struct {
	driverutil.Base
	o     options
	names scope.Pulsar

	clients     map[string]addressClient // by address
	limits      atomic.Pointer[limits]   // those of the namespace; the pointer is never nil
	topicLimits driverutil.Map[limits]   // of the known topics that have their own
	admin       *adminClient
	lastPing    atomic.Pointer[error] // the result of the last ping; the pointer is never nil
	writers     writers
	sessions    driverutil.Map[*session] // the current session of each queue, whose state is part of its depth
	delayed     delayedTracker
	declaring   driverutil.KeyedMutex       // serializes the creation of a topic and its subscription
	knownTopics sync.Map                    // set of topics known to exist
	reporters   driverutil.Map[func(error)] // by consumer name; reports a message that the client cannot decode
	receiving   driverutil.KeyedMutex       // serializes consumers of a queue's topic subscription

	epoch      atomic.Uint64 // counts disconnected producers; deleting a topic disconnects its producer
	replicated atomic.Bool   // the namespace's ack quorum is above 1
}

var _ driver.Driver = (*Broker)(nil)

const defaultRetryDelayMs = 1000

var (
	// urlSpec describes the service URL. Its password is a JSON Web Token, which the admin API uses too.
	urlSpec      = driverutil.URLSpec{Key: "url", Default: "pulsar://localhost:6650", Scheme: "pulsar", Port: "6650", TLSScheme: "pulsar+ssl", TLSPort: "6651"}
	adminURLSpec = driverutil.URLSpec{Key: "admin_url", Default: "http://localhost:8080", Scheme: "http", Port: "80", TLSScheme: "https", TLSPort: "443"}
)

// options holds the configuration keys that are specific to this driver.
type options struct {
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
	// RetryDelayMs is the default delay before a retry, in milliseconds.
	RetryDelayMs int64 `json:"negative_ack_redelivery_delay_ms"`
}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	o := options{Tenant: scope.DefaultPulsarTenant, Namespace: scope.DefaultPulsarNamespace, RetryDelayMs: defaultRetryDelayMs}
	if err := c.Decode(&o); err != nil {
		return nil, err
	}
	names, err := scope.NewPulsar(o.Tenant, o.Namespace)
	if err != nil {
		return nil, err
	}
	b := &Broker{o: o, names: names}
	if err := b.InitEndpoints(c, urlSpec); err != nil {
		return nil, err
	}
	if b.admin, err = newAdminClient(b, c); err != nil {
		return nil, err
	}
	b.DeadLetters.Open = b.openDeadLetters
	b.limits.Store(&limits{})
	b.lastPing.Store(new(errors.New("not connected yet")))
	return b, nil
}

// Durability returns replicated if several bookies acknowledge each write, and interval
// otherwise. Pulsar does not report whether its bookies sync their journals.
func (b *Broker) Durability(string) string {
	if b.replicated.Load() {
		return protocol.DurabilityReplicated
	}
	return protocol.DurabilityInterval
}

// Info returns the broker's name, address, capabilities and subscriber defaults, including the
// configured retry delay.
func (b *Broker) Info() driver.Info {
	info := b.NewInfo(Capabilities)
	info.Defaults.RetryDelay = time.Duration(b.o.RetryDelayMs) * time.Millisecond
	info.SeparateTopicStorage = true
	return info
}

// Health returns the result of the last ping and the current configuration warnings.
func (b *Broker) Health() driver.Health { return b.NewHealth(b.Unavailable()) }

// Open connects, validates the namespace and monitors the broker until Close.
func (b *Broker) Open(ctx context.Context) error {
	var o pulsar.ClientOptions
	if err := b.Endpoints.Try(ctx, func(ctx context.Context, at *url.URL) (err error) {
		o, err = b.clientOptions(ctx, at.Host)
		return err
	}); err != nil {
		return b.Errorf(protocol.CodeUnavailable, "cannot be reached: %s; start it, or correct url", driverutil.DescribeDialError(err))
	}
	if err := b.preflight(ctx); err != nil {
		return err
	}
	if err := b.Endpoints.Try(ctx, func(ctx context.Context, at *url.URL) error { return b.checkHandshake(ctx, o, at) }); err != nil {
		return err
	}
	if err := b.openClients(o); err != nil {
		return b.ConnectError(err)
	}
	b.readVersion(ctx)
	b.lastPing.Store(new(error))
	b.Running.Go(func() { b.monitorHealth(b.Ctx) })
	return nil
}

// authError returns the error for a broker that is reachable but denies access.
func (b *Broker) authError(reason string) error {
	return b.Errorf(protocol.CodeForbidden, "denied access (%s); set a valid, unexpired token in url (pulsar://token:TOKEN@…), or a cert_file that the broker accepts as a login, and make its role an admin role of the tenant %s", reason, b.o.Tenant)
}

// checkHandshake verifies that the server at one address speaks the Pulsar protocol. It uses a short
// timeout so that it finishes before Open's caller gives up.
func (b *Broker) checkHandshake(ctx context.Context, o pulsar.ClientOptions, at *url.URL) error {
	timeout := handshakeTimeout
	if deadline, ok := ctx.Deadline(); ok && len(b.Endpoints.Addresses()) > 1 {
		timeout = min(timeout, max(time.Until(deadline), time.Second))
	}
	o = probeOptions(o, at.Scheme+"://"+at.Host, timeout)
	handshake := &handshakeError{}
	o.Logger = clientLog{log: b.Log, onWarning: handshake.observe}
	client, err := pulsar.NewClient(o)
	if err != nil {
		return b.ConnectError(err)
	}
	defer client.Close()
	if err := b.probe(client); err != nil {
		if reason := cmp.Or(handshake.text(), authErrorText(err)); reason != "" {
			return b.authError(reason)
		}
		return b.Errorf(protocol.CodeUnavailable, "accepts connections but does not respond as Pulsar: %s; url must be the address of the binary protocol (6650, or 6651 with TLS) and include the token if one is required",
			strings.ReplaceAll(err.Error(), "\n", ": "))
	}
	return nil
}

// Close closes all connections. The broker requeues unsettled messages.
func (b *Broker) Close(ctx context.Context) error {
	err := b.Base.Close(ctx)
	return cmp.Or(driverutil.RunWithContext(ctx, func() {
		b.Running.Wait()
		for _, c := range b.clients {
			c.close()
		}
		b.admin.close(ctx)
	}), err)
}

// Connect returns the connection of one shard. All shards share one Pulsar client.
func (b *Broker) Connect(ctx context.Context) driver.Conn { return &shardConn{b: b, ctx: ctx} }
