//go:build !no_redis

package redis

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

const (
	requestTimeout      = 3 * time.Second
	healthCheckInterval = time.Second
)

// Broker is the driver for a Redis server.
type Broker struct {
	driverutil.Base
	o                 Options
	log               *slog.Logger
	client            *client.Client
	writer            *writer
	hub               *hub
	drops             dropLog
	unavailableReason atomic.Pointer[string] // nil while Redis is available

	ctx     context.Context //nolint:containedctx // the broker's lifetime
	cancel  context.CancelFunc
	running sync.WaitGroup
}

var _ broker.Remote = (*Broker)(nil)

// New validates the options and returns a broker. It does not connect until Open.
func New(o Options) (broker.Remote, error) {
	o = o.withDefaults()
	opts, err := client.ParseURL(o.URL)
	switch {
	case err != nil:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "redis_url of broker %s is not a valid Redis address (example: %s): %v", o.Name, DefaultURL, redact.Error(err, o.URL))
	case opts.Network != "tcp":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "redis_url of broker %s is not a valid Redis address (example: %s)", o.Name, DefaultURL)
	}
	tlsConfig, err := driverutil.LoadTLSConfig(o.CAFile)
	if err != nil {
		return nil, err
	}
	if opts.TLSConfig != nil {
		opts.TLSConfig.RootCAs = tlsConfig.RootCAs
	}
	disableClientLog()
	opts.MaxRetries = -1 // retrying an unanswered publish could deliver it twice
	opts.DialTimeout, opts.ReadTimeout, opts.WriteTimeout, opts.ContextTimeoutEnabled = requestTimeout, requestTimeout, requestTimeout, true
	opts.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	b := &Broker{o: o, log: o.Logger.With("broker", o.DisplayName), Base: driverutil.Base{Identity: driverutil.Identity{ID: o.Name, DisplayName: o.DisplayName, Address: scheme(opts) + "://" + opts.Addr}}, client: client.NewClient(opts)}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.writer, b.hub, b.drops.log = newWriter(b), newHub(b), b.log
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

// Info implements driver.Driver.
func (b *Broker) Info() driver.Info {
	info := driver.Info{ID: b.ID, Capabilities: Capabilities, Defaults: driver.Defaults{MaxRetries: 1, Concurrency: protocol.DefaultConcurrency}, DLQError: errNoDLQ}
	return info
}

// Health implements driver.Driver.
func (b *Broker) Health() driver.Health {
	err := b.Unavailable()
	return driver.Health{PublishErr: err, QueryErr: err, Warnings: b.Warnings()}
}

// Open connects to Redis and monitors the connection until Close.
func (b *Broker) Open(ctx context.Context) error {
	if err := b.client.Ping(ctx).Err(); isAuthError(err) {
		return b.AuthError(err)
	} else if err != nil {
		return b.ConnectError(err)
	}
	b.running.Go(b.monitorHealth)
	b.running.Go(b.writer.run)
	b.running.Go(b.hub.run)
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
	for remote.Sleep(b.ctx, healthCheckInterval) {
		b.recordHealth(b.client.Ping(b.ctx).Err())
		b.drops.flush(dropLogInterval)
	}
}

// recordHealth updates the broker's availability from the result of a request.
func (b *Broker) recordHealth(err error) {
	if err == nil {
		if b.unavailableReason.Swap(nil) != nil {
			b.log.Info("broker is available again", "address", b.Address)
		}
		return
	}
	if b.ctx.Err() != nil {
		return
	}
	reason := err.Error()
	if b.unavailableReason.Swap(&reason) == nil {
		b.log.Warn("broker is unavailable; retrying, and messages published meanwhile are lost", "address", b.Address, "error", err)
	}
}

// Close closes all connections. Unhandled messages are lost.
func (b *Broker) Close(ctx context.Context) error {
	b.cancel()
	err := errors.Join(driverutil.RunWithContext(ctx, b.running.Wait), b.client.Close())
	b.drops.flush(0)
	return err
}

// Unavailable implements broker.Remote.
func (b *Broker) Unavailable() error {
	if reason := b.unavailableReason.Load(); reason != nil {
		return b.UnavailableError(errors.New(*reason))
	}
	return nil
}

// Attach creates the store of a shard.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.RemoteStore {
	return newStore(b, l, shard)
}

// Depth returns zero counts, because Redis stores no messages.
func (b *Broker) Depth(context.Context, string, []int64) (driver.Depth, error) {
	return driver.Depth{}, b.Unavailable()
}

// errNoDLQ is returned by every dead-letter operation.
var errNoDLQ = protocol.Errorf(protocol.CodeUnsupported, "RedisAdapter does not support DLQ operations (pub/sub only)")

// BrowseDeadLetters returns an UNSUPPORTED error.
func (b *Broker) BrowseDeadLetters(context.Context, string, int, protocol.MessageID) ([]driver.StoredMessage, error) {
	return nil, errNoDLQ
}

// ApplyDeadLetterOp returns an UNSUPPORTED error.
func (b *Broker) ApplyDeadLetterOp(context.Context, string, driver.AdminOp) (int64, error) {
	return 0, errNoDLQ
}
