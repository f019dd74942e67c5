//go:build !no_redis

package redis

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	requestTimeout      = 3 * time.Second
	healthCheckInterval = time.Second
)

// Broker is the driver for a Redis server.
type Broker struct {
	driverutil.Base
	channelPrefix     string
	options           *client.Options           // read-only; see optionsOf
	clients           map[string]*client.Client // by address
	writer            *writer
	hub               *hub
	unavailableReason atomic.Pointer[string] // nil while Redis is available
}

var _ driver.Driver = (*Broker)(nil)

// urlSpec allows the parameters of the client library. The driver sets the timeouts and retries
// itself.
var urlSpec = driverutil.URLSpec{
	Key: "redis_url", Default: "redis://localhost:6379", Scheme: "redis", Port: "6379", TLSScheme: "rediss", TLSPort: "6379",
	Parameters: []string{
		"client_name", "conn_max_idle_time", "conn_max_lifetime", "conn_max_lifetime_jitter", "db", "idle_timeout", "max_active_conns",
		"max_concurrent_dials", "max_conn_age", "max_idle_conns", "min_idle_conns", "pipeline_pool_size", "pipeline_read_buffer_size",
		"pipeline_write_buffer_size", "pool_fifo", "pool_size", "pool_timeout", "protocol", "skip_verify",
	},
}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	var own struct {
		ChannelPrefix string `json:"channel_prefix"`
	}
	if err := c.Decode(&own); err != nil {
		return nil, err
	}
	b := &Broker{channelPrefix: own.ChannelPrefix, clients: map[string]*client.Client{}}
	if err := b.InitEndpoints(c, urlSpec); err != nil {
		return nil, err
	}
	at := b.Endpoints.URL()
	at.User = nil // each connection reads the current credentials
	opts, err := client.ParseURL(at.String())
	if err != nil { // not quoted, because parameter values are treated as secrets
		return nil, b.Errorf(protocol.CodeInvalidArgs, "has an invalid redis_url; the path must be a database number, parameters must have valid values, and skip_verify needs the scheme rediss")
	}
	disableClientLog()
	opts.MaxRetries = -1 // retrying an unanswered publish could deliver it twice
	opts.DialTimeout, opts.ReadTimeout, opts.WriteTimeout, opts.ContextTimeoutEnabled = requestTimeout, requestTimeout, requestTimeout, true
	if len(b.Endpoints.Addresses()) > 1 {
		opts.DialerRetries = 1 // a single attempt, so that an unreachable address does not delay the failover
	}
	opts.CredentialsProvider, opts.OnConnect = b.credentials, b.readVersion
	if opts.TLSConfig != nil {
		opts.Dialer = b.tlsDialer(opts.TLSConfig.InsecureSkipVerify)
	}
	b.options = opts
	for _, address := range b.Endpoints.Addresses() {
		b.clients[address] = client.NewClient(b.optionsOf(address))
	}
	b.writer, b.hub = newWriter(b), newHub(b)
	return b, nil
}

// optionsOf returns the options of a new client for one address.
func (b *Broker) optionsOf(address string) *client.Options {
	one := *b.options
	one.Addr, one.MaintNotificationsConfig = address, &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	return &one
}

// channelOf returns the Redis channel of a topic.
func (b *Broker) channelOf(topic string) string { return b.channelPrefix + "topic:" + topic }

func (b *Broker) credentials() (username, password string) {
	user := b.Endpoints.User()
	password, _ = user.Password()
	return user.Username(), password
}

var tested = driverutil.Tested{Oldest: "7.0", Newest: "8.12"}

// readVersion records the version of the server of a new connection. Unlike INFO, HELLO needs no permission. A server
// without HELLO is still usable, and its version stays unknown.
func (b *Broker) readVersion(ctx context.Context, conn *client.Conn) error {
	greeting := client.NewMapStringInterfaceCmd(ctx, "hello")
	if err := conn.Process(ctx, greeting); isServerError(err) {
		return nil
	} else if err != nil {
		return err
	}
	version, _ := greeting.Val()["version"].(string)
	if server, _ := greeting.Val()["server"].(string); server != "redis" { // a fork has its own version numbers
		version = strings.TrimSpace(server + " " + version)
	}
	b.SetVersion(version, tested)
	return nil
}

// tlsDialer returns a dialer that uses the current TLS files.
func (b *Broker) tlsDialer(skipVerify bool) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		d := tls.Dialer{NetDialer: &net.Dialer{Timeout: requestTimeout}, Config: b.TLS.Config()}
		d.Config.InsecureSkipVerify = skipVerify //nolint:gosec // the operator sets it in the URL
		return d.DialContext(ctx, network, address)
	}
}

// client returns the client for the address in use. The writer and the hub must use the same one,
// because a server delivers only the messages that were published to it or to its cluster.
func (b *Broker) client() *client.Client { return b.clients[b.Endpoints.Current()] }

// ping checks the address in use. If that fails, it switches to the next address that responds.
func (b *Broker) ping(ctx context.Context) error {
	before := b.client()
	err := b.Endpoints.Try(ctx, func(ctx context.Context, at *url.URL) error { return b.clients[at.Host].Ping(ctx).Err() })
	if b.client() != before {
		b.hub.notify()
	}
	return err
}

// discardLogger keeps the client library from writing to standard error. Relevant failures are
// returned as errors and logged by this package.
type discardLogger struct{}

func (discardLogger) Printf(context.Context, string, ...any) {}

var disableClientLog = sync.OnceFunc(func() { client.SetLogger(discardLogger{}) })

// Durability returns none, because Redis Pub/Sub stores nothing.
func (b *Broker) Durability(string) string { return protocol.DurabilityNone }

// Info returns the broker's name, address and capabilities. Subscribers default to one attempt,
// because Redis cannot retry.
func (b *Broker) Info() driver.Info {
	info := b.NewInfo(Capabilities)
	info.Defaults.MaxRetries, info.DLQError = 1, errNoDLQ
	return info
}

// Health reports whether the last request to Redis succeeded.
func (b *Broker) Health() driver.Health { return b.NewHealth(b.Unavailable()) }

// Open connects to Redis and monitors the connection until Close.
func (b *Broker) Open(ctx context.Context) error {
	if err := b.ping(ctx); isAuthError(err) {
		return b.AuthError(err)
	} else if err != nil {
		return b.ConnectError(err)
	}
	if err := b.checkCommands(ctx); err != nil {
		return b.AuthError(err)
	}
	if db := b.client().Options().DB; db != 0 && b.channelPrefix == "" {
		b.SetWarnings(b.Log, "", fmt.Sprintf("redis_url selects database %d, but all databases share their channels, so other meshes on this server receive the same events; set channel_prefix", db))
	}
	b.Running.Go(b.monitorHealth)
	b.Running.Go(b.writer.run)
	b.Running.Go(b.hub.run)
	return nil
}

// isAuthError reports whether Redis denied access.
func isAuthError(err error) bool {
	reply, ok := errors.AsType[client.Error](err)
	return ok && slices.ContainsFunc([]string{"NOAUTH", "WRONGPASS", "NOPERM", "ERR AUTH", "ERR invalid password"}, func(begin string) bool {
		return strings.HasPrefix(reply.Error(), begin)
	})
}

// monitorHealth pings Redis, so that an outage is detected even without publishes.
func (b *Broker) monitorHealth() {
	for driverutil.Sleep(b.Ctx, healthCheckInterval) {
		b.recordHealth(b.ping(b.Ctx))
	}
}

// recordHealth updates the broker's availability from the result of a request.
func (b *Broker) recordHealth(err error) {
	if err == nil {
		if b.unavailableReason.Swap(nil) != nil {
			b.Log.Info("broker is available again", "address", b.Address)
		}
		return
	}
	if b.Ctx.Err() != nil {
		return
	}
	reason := err.Error()
	if b.unavailableReason.Swap(&reason) == nil {
		b.Log.Warn("broker is unavailable; retrying, and messages published meanwhile are lost", "address", b.Address, "error", err)
	}
}

// Close closes all connections. Unhandled messages are lost.
func (b *Broker) Close(ctx context.Context) error {
	err := b.Base.Close(ctx)
	for _, c := range b.clients {
		err = errors.Join(err, c.Close())
	}
	return err
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (b *Broker) Unavailable() error {
	if reason := b.unavailableReason.Load(); reason != nil {
		return b.UnavailableError(errors.New(*reason))
	}
	return nil
}

// Connect returns the connection of one shard. All shards share the broker's Redis connections.
func (b *Broker) Connect(context.Context) driver.Conn { return &shardConn{b} }

// Depth returns zero counts, because Redis stores no messages.
func (b *Broker) Depth(context.Context, string, []int64) (driver.Depth, error) {
	return driver.Depth{}, b.Unavailable()
}

// errNoDLQ is returned by every dead-letter operation.
var errNoDLQ = protocol.Errorf(protocol.CodeUnsupported, "RedisAdapter does not support DLQ operations (pub/sub only)")

// VisitDeadLetters returns an UNSUPPORTED error.
func (b *Broker) VisitDeadLetters(context.Context, string, driver.Visit) (driver.VisitResult, error) {
	return driver.VisitResult{}, errNoDLQ
}
