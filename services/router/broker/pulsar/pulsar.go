//go:build !no_pulsar

package pulsar

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/prometheus/client_golang/prometheus"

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
	token string

	client         pulsar.Client
	maxMessageSize int // in bytes
	admin          *adminClient
	health         healthCheck
	writers        writers
	sessions       driverutil.Sessions[*session]
	delayed        delayedTracker
	declaring      driverutil.KeyedMutex // serializes the creation of a topic and its subscription
	knownTopics    sync.Map              // set of topics known to exist
	receiving      driverutil.KeyedMutex // serializes consumers of a queue's topic subscription

	epoch      atomic.Uint64 // counts disconnected producers; deleting a topic disconnects its producer
	discarded  atomic.Int64  // messages that the client discarded as corrupt
	replicated atomic.Bool   // the namespace's ack quorum is above 1

}

var _ driver.Driver = (*Broker)(nil)

const (
	defaultURL          = "pulsar://localhost:6650"
	defaultAdminURL     = "http://localhost:8080"
	defaultRetryDelayMs = 1000
)

// options holds the configuration keys that are specific to this driver.
type options struct {
	// URL may contain a JSON Web Token as its password. The admin API uses the same token.
	URL       string `json:"url"`
	AdminURL  string `json:"admin_url"`
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
	// RetryDelayMs is the delay before every retry, in milliseconds.
	RetryDelayMs int64 `json:"negative_ack_redelivery_delay_ms"`
}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	o := options{URL: defaultURL, AdminURL: defaultAdminURL, Tenant: scope.DefaultPulsarTenant, Namespace: scope.DefaultPulsarNamespace, RetryDelayMs: defaultRetryDelayMs}
	if err := c.Decode(&o); err != nil {
		return nil, err
	}
	at, err := url.Parse(o.URL)
	if err != nil || at.Hostname() == "" || at.Scheme != "pulsar" && at.Scheme != "pulsar+ssl" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "url is not a valid Pulsar address (example: %s)", defaultURL)
	}
	adminURL, err := url.Parse(o.AdminURL)
	if err != nil || adminURL.Hostname() == "" || adminURL.Scheme != "http" && adminURL.Scheme != "https" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "admin_url is not a valid Pulsar admin API address (example: %s)", defaultAdminURL)
	}
	names, err := scope.NewPulsar(o.Tenant, o.Namespace)
	if err != nil {
		return nil, err
	}
	b := &Broker{o: o, names: names}
	if err := b.Init(c, at.Scheme+"://"+at.Host); err != nil {
		return nil, err
	}
	b.DeadLetters.Open = b.openDeadLetters
	b.token, _ = at.User.Password()
	b.admin = &adminClient{
		base: adminURL.Scheme + "://" + adminURL.Host + "/admin/v2/", token: b.token, namespace: o.Tenant + "/" + o.Namespace,
		client: http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 8, TLSClientConfig: b.TLS.Clone(), TLSHandshakeTimeout: dialTimeout, IdleConnTimeout: time.Minute}, Timeout: callTimeout},
	}
	b.health.err = errors.New("not connected yet")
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
	return info
}

// Health returns the result of the last ping and the current configuration warnings.
func (b *Broker) Health() driver.Health { return b.NewHealth(b.Unavailable()) }

// Open connects, validates the namespace and monitors the broker until Close.
func (b *Broker) Open(ctx context.Context) error {
	if err := b.dial(ctx); err != nil {
		return b.Errorf(protocol.CodeUnavailable, "cannot be reached: %s; start it, or correct url", driverutil.DescribeDialError(err))
	}
	if err := b.preflight(ctx); err != nil {
		return err
	}
	o := pulsar.ClientOptions{
		URL: b.Address, ConnectionTimeout: dialTimeout, OperationTimeout: callTimeout, KeepAliveInterval: keepaliveInterval,
		MemoryLimitBytes: -1, // no limit, because the router already limits its unconfirmed publishes
		Logger:           clientLog{log: b.Log, onWarning: b.reportDiscarded}, MetricsRegisterer: prometheus.NewRegistry(),
	}
	if b.isSecure() {
		o.TLSConfig = b.TLS
	}
	if b.token != "" {
		o.Authentication = pulsar.NewAuthenticationToken(b.token)
	}
	if err := b.checkHandshake(o); err != nil {
		return err
	}
	client, err := pulsar.NewClient(o)
	if err != nil {
		return b.ConnectError(err)
	}
	b.client = client
	b.maxMessageSize = b.admin.maxMessageSize(ctx)
	b.health.set(nil)
	b.Running.Go(func() { b.monitorHealth(b.Ctx) })
	return nil
}

func (b *Broker) isSecure() bool { return strings.HasPrefix(b.Address, "pulsar+ssl:") }

// dial opens and closes a test connection, because the client does not report why a broker is
// unreachable.
func (b *Broker) dial(ctx context.Context) error {
	at, err := url.Parse(b.Address)
	if err != nil {
		return err
	}
	port := cmp.Or(at.Port(), "6650")
	var d interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	} = &net.Dialer{}
	if b.isSecure() {
		port, d = cmp.Or(at.Port(), "6651"), &tls.Dialer{Config: b.TLS}
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := d.DialContext(ctx, "tcp", net.JoinHostPort(at.Hostname(), port))
	if err != nil {
		return err
	}
	return c.Close()
}

// authError returns the error for a broker that is reachable but denies access.
func (b *Broker) authError(reason string) error {
	return b.Errorf(protocol.CodeForbidden, "denied access (%s); set a valid, unexpired token in url (pulsar://token:TOKEN@…) and grant the permissions listed in the Pulsar guide", reason)
}

// checkHandshake verifies that the server speaks the Pulsar protocol. It uses a short timeout so
// that it finishes before Open's caller gives up.
func (b *Broker) checkHandshake(o pulsar.ClientOptions) error {
	o.ConnectionTimeout, o.OperationTimeout = handshakeTimeout, handshakeTimeout
	handshake := &handshakeError{}
	o.Logger = clientLog{log: b.Log, onWarning: handshake.observe}
	client, err := pulsar.NewClient(o)
	if err != nil {
		return b.ConnectError(err)
	}
	defer client.Close()
	if _, err := client.TopicPartitions("persistent://" + b.admin.namespace + "/waybill"); err != nil {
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
		if b.client != nil {
			b.client.Close()
		}
		b.admin.client.CloseIdleConnections()
	}), err)
}

// Connect returns the connection of one shard. All shards share one Pulsar client.
func (b *Broker) Connect(ctx context.Context) driver.Conn { return &shardConn{b: b, ctx: ctx} }
