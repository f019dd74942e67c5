//go:build !no_redis

package redis

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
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
	client            *client.Client
	writer            *writer
	hub               *hub
	unavailableReason atomic.Pointer[string] // nil while Redis is available

}

var _ driver.Driver = (*Broker)(nil)

const defaultURL = "redis://localhost:6379"

// options holds the configuration keys that are specific to this driver.
type options struct {
	URL string `json:"redis_url"`
}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	o := options{URL: defaultURL}
	if err := c.Decode(&o); err != nil {
		return nil, err
	}
	opts, err := client.ParseURL(o.URL)
	switch {
	case err != nil:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "redis_url of broker %s is not a valid Redis address (example: %s): %v", c.ID, defaultURL, redact.Error(err, o.URL))
	case opts.Network != "tcp":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "redis_url of broker %s is not a valid Redis address (example: %s)", c.ID, defaultURL)
	}
	b := &Broker{}
	if err := b.Init(c, scheme(opts)+"://"+opts.Addr); err != nil {
		return nil, err
	}
	if opts.TLSConfig != nil {
		opts.TLSConfig.RootCAs = b.TLS.RootCAs
	}
	disableClientLog()
	opts.MaxRetries = -1 // retrying an unanswered publish could deliver it twice
	opts.DialTimeout, opts.ReadTimeout, opts.WriteTimeout, opts.ContextTimeoutEnabled = requestTimeout, requestTimeout, requestTimeout, true
	opts.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	b.client, b.writer, b.hub = client.NewClient(opts), newWriter(b), newHub(b)
	return b, nil
}

// discardLogger keeps the client library from writing to standard error. Relevant failures are
// returned as errors and logged by this package.
type discardLogger struct{}

func (discardLogger) Printf(context.Context, string, ...any) {}

var disableClientLog = sync.OnceFunc(func() { client.SetLogger(discardLogger{}) })

func scheme(opts *client.Options) string {
	if opts.TLSConfig != nil {
		return "rediss"
	}
	return "redis"
}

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
	if err := b.client.Ping(ctx).Err(); isAuthError(err) {
		return b.AuthError(err)
	} else if err != nil {
		return b.ConnectError(err)
	}
	b.Running.Go(b.monitorHealth)
	b.Running.Go(b.writer.run)
	b.Running.Go(b.hub.run)
	return nil
}

// isAuthError reports whether Redis denied access.
func isAuthError(err error) bool {
	return err != nil && slices.ContainsFunc([]string{"NOAUTH", "WRONGPASS", "NOPERM", "ERR AUTH", "ERR invalid password"}, func(begin string) bool {
		return strings.HasPrefix(err.Error(), begin)
	})
}

// monitorHealth pings Redis, so that an outage is detected even without publishes.
func (b *Broker) monitorHealth() {
	for driverutil.Sleep(b.Ctx, healthCheckInterval) {
		b.recordHealth(b.client.Ping(b.Ctx).Err())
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
	return errors.Join(b.Base.Close(ctx), b.client.Close())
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
