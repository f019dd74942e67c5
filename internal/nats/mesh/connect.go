package mesh

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
	"github.com/waybill-mq/waybill/pkg/x/nodewatch"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// ConnectOptions configures a service's NATS connection.
type ConnectOptions struct {
	// URL is the NATS URL. The default is nats://127.0.0.1:4222. It is ignored if InProcess is set.
	URL string
	// InProcess, if set, connects to an embedded server without a socket. This lowers request
	// latency, but TCP pipelines better and should be used for bulk traffic.
	InProcess nats.InProcessConnProvider
	// Auth selects the login method and TLS. The zero value uses no credentials.
	Auth natsauth.Options
	// Name is the human-readable connection name, such as waybill-router.
	Name string
	// Logger receives connection events. If nil, they are discarded.
	Logger *slog.Logger
	// NoBuffer disables the reconnect buffer. Publishing while disconnected fails immediately, and
	// no earlier publish is sent after a reconnect. Connections that write to a ledger (a shard's
	// log) require this.
	NoBuffer bool
	// Timeout is how long Connect retries, since NATS may still be starting. The default is 5 s.
	Timeout time.Duration
	// OnError, if set, receives the connection's asynchronous errors, such as permission violations.
	OnError func(nc *nats.Conn, err error)
	// Options are applied last and override the settings above. They cannot replace the error,
	// disconnect and reconnect handlers.
	Options []nats.Option
}

const (
	defaultConnectTimeout = 5 * time.Second
	dialTimeout           = 2 * time.Second
	reconnectMax          = time.Second
	// maxReplies is the capacity of a synchronous subscription, which receives the replies to one request.
	// The largest is a read of 512 frames. With the default of nats.go, each request allocates 512 KiB.
	maxReplies = 2048
)

// Connect returns a NATS connection that reconnects indefinitely, and that leaves a node of a cluster
// if the node hangs or is cut off from the majority. It returns UNAVAILABLE, with the
// address, if NATS is unreachable until the timeout or until ctx ends. It does not retry
// invalid Auth options or a login or TLS failure; see natsauth.Options.Explain for those errors.
func Connect(ctx context.Context, o ConnectOptions) (*nats.Conn, error) {
	o.URL = cmp.Or(o.URL, nats.DefaultURL)
	login, err := o.Auth.NATS()
	if err != nil {
		return nil, err
	}
	if o.InProcess != nil {
		login = append(login, nats.InProcessServer(o.InProcess))
	}
	node := new(nodewatch.Watcher)
	opts := slices.Concat(login, o.options(node))
	retrying, cancel := context.WithTimeout(ctx, cmp.Or(o.Timeout, defaultConnectTimeout))
	defer cancel()
	for attempt := 1; ; attempt++ {
		nc, err := node.Connect(ctx, o.URL, opts...)
		if err == nil {
			return nc, nil
		}
		if explained := o.Auth.ExplainWith(ctx, o.URL, slices.Concat(login, o.Options), err); explained != nil {
			return nil, explained
		}
		if !Sleep(retrying, nodewatch.Backoff(reconnectMax)(attempt)) {
			return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to connect to NATS at %s: %v (%s)", o.address(), redact.Error(err, o.URL), nodewatch.Advice(err, "check that it is running"))
		}
	}
}

func (o ConnectOptions) address() string {
	if o.InProcess != nil {
		return "(embedded)"
	}
	return redact.URL(o.URL)
}

func (o ConnectOptions) options(node *nodewatch.Watcher) []nats.Option {
	log := cmp.Or(o.Logger, slog.New(slog.DiscardHandler)).With("connection", o.Name)
	opts := []nats.Option{
		nats.Name(o.Name),
		nats.Timeout(dialTimeout),
		nats.MaxReconnects(-1),
		nats.SyncQueueLen(maxReplies),
		nats.IgnoreAuthErrorAbort(),
		nats.CustomReconnectDelay(nodewatch.Backoff(reconnectMax)),
		nats.PingInterval(protocol.ClientPingInterval),
		nats.MaxPingsOutstanding(protocol.ClientMaxPingsOutstanding),
	}
	if o.NoBuffer {
		opts = append(opts, nats.ReconnectBufSize(-1))
	}
	opts = append(opts, o.Options...)
	asyncLog := logthrottle.New(log) // any sender can cause an error per message, with a malformed header
	return append(opts,
		node.Option,
		subjectguard.Connection,
		nats.ErrorHandler(func(nc *nats.Conn, sub *nats.Subscription, err error) {
			logAsync(asyncLog, sub, err)
			if o.OnError != nil {
				o.OnError(nc, err)
			}
		}),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) {
			if err != nil {
				log.Warn("NATS connection lost; reconnecting", "error", err)
			}
		}),
		nats.ReconnectHandler(func(nc *nats.Conn) { log.Info("NATS connection restored", "url", redact.URL(nc.ConnectedUrl())) }),
	)
}

// logAsync logs an asynchronous NATS error. A slow consumer error is logged with the number of
// dropped messages.
func logAsync(log *slog.Logger, sub *nats.Subscription, err error) {
	subject, dropped := "", 0
	if sub != nil {
		subject = sub.Subject
		dropped, _ = sub.Dropped()
	}
	if errors.Is(err, nats.ErrSlowConsumer) {
		log.Warn("slow consumer; messages were dropped", "subject", subject, "dropped", dropped)
		return
	}
	log.Warn("asynchronous NATS error", "subject", subject, "error", err)
}

// Sleep waits for d. It reports false if ctx ended first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Notify sends a token to c unless its buffer is full. It never blocks. With a capacity of 1, the calls that precede
// the next receive wake the receiver once.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
