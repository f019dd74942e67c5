package client

import (
	"encoding/json"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// DefaultDrainTimeout is the default for DrainTimeout.
const DefaultDrainTimeout = 25 * time.Second

// Option configures Connect.
type Option interface{ connect(o *options) error }

// WorkOption configures a subscription created by Work, Listen or Observe.
type WorkOption interface{ work(o *workOptions) error }

// HandleOption configures a function served with Handle.
type HandleOption interface{ handle(o *handleOptions) error }

type options struct {
	name         string
	named        bool // the Name option was set
	namespace    string
	logger       *slog.Logger
	drainTimeout time.Duration
	liveness     time.Duration
	nats         []nats.Option
	auth         natsauth.Options
	user         string
	tracing      trace.TracerProvider
	middleware   []Middleware
	application  *application
	capacity     int
}

type workOptions struct {
	name        string
	concurrency *int // nil uses the mesh's default
	queue       []QueueOption

	// Options of topic subscriptions.
	execution  string
	observerID string
	group      string
	filters    json.RawMessage
}

type handleOptions struct {
	concurrency int
}

type connectFunc func(o *options) error

func (f connectFunc) connect(o *options) error { return f(o) }

type workFunc func(o *workOptions) error

func (f workFunc) work(o *workOptions) error { return f(o) }

// NameOption is the option returned by Name. It is both an Option and a WorkOption.
type NameOption string

// Name sets the name shown in listings. With Connect it names the client (default host/program),
// and with Work the subscription (default the route). If a client has an explicit name, each
// message that it publishes carries the name, and `waybill message history` shows it as the publisher.
func Name(name string) NameOption { return NameOption(name) }

func (n NameOption) connect(o *options) error {
	if n == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the client name is empty: omit client.Name to use the default")
	}
	o.name, o.named = string(n), true
	return nil
}

func (n NameOption) work(o *workOptions) error {
	if n == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the subscription name is empty: omit client.Name to use the route as the name")
	}
	o.name = string(n)
	return nil
}

// Namespace sets the namespace that qualifies the client's name (see Name). Enqueue and
// ObserveFunction also look up functions in it by default. The default is
// protocol.DefaultNamespace.
func Namespace(namespace string) Option {
	return connectFunc(func(o *options) error {
		o.namespace = namespace
		return scope.CheckNamespace(namespace)
	})
}

// Logger sets the client's logger. The default is slog.Default(). Payloads are never logged.
func Logger(l *slog.Logger) Option {
	return connectFunc(func(o *options) error {
		if l == nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "the logger is nil: omit client.Logger to use the default")
		}
		o.logger = l
		return nil
	})
}

// DrainTimeout sets how long Close and Worker.Stop wait for running handlers before canceling their
// contexts. The default is DefaultDrainTimeout (25 s), and 0 cancels them immediately.
func DrainTimeout(d time.Duration) Option {
	return connectFunc(func(o *options) error {
		if d < 0 {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid drain timeout %v: must not be negative", d)
		}
		o.drainTimeout = d
		return nil
	})
}

// LivenessTimeout sets how long the process may be unresponsive or disconnected before the mesh redelivers its
// messages. Use the longest expected pause plus 10 s. After a crash, the worker's messages and observer ids are
// unavailable for this long. By default a worker is lost after 15 s, and a successor with the same name can reclaim its
// observer ids at once.
//
// The minimum is 15 s. Subscribing returns INVALID_ARGS if d exceeds the mesh's max_liveness_timeout_ms.
func LivenessTimeout(d time.Duration) Option {
	return connectFunc(func(o *options) error {
		if d < clientwire.KeepaliveTimeout {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid liveness timeout %v: must be at least %v", d, clientwire.KeepaliveTimeout)
		}
		o.liveness = d
		return nil
	})
}

// NATS passes options such as a dialer to the NATS connection. The client overrides the reconnect
// options and the connection's event handlers. For credentials and TLS, use Auth. On a cluster, the client
// calls a custom dialer concurrently, and can interrupt it only if it has net.Dialer's method DialContext.
func NATS(opts ...nats.Option) Option {
	return connectFunc(func(o *options) error {
		o.nats = append(o.nats, opts...)
		return nil
	})
}

// ConcurrencyOption is the option returned by Concurrency. It is both a WorkOption and a
// HandleOption.
type ConcurrencyOption int

// Concurrency limits how many deliveries of a subscription, or calls of a function, this client
// handles concurrently. The default is protocol.DefaultConcurrency, unless the queue's broker is
// configured with another default. For a subscription, 0 pauses delivery.
func Concurrency(n int) ConcurrencyOption { return ConcurrencyOption(n) }

func (n ConcurrencyOption) work(o *workOptions) error {
	if n < 0 || n > protocol.MaxConcurrency {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid concurrency %d: must be 0 (paused) to %d", n, protocol.MaxConcurrency)
	}
	o.concurrency = new(int(n))
	return nil
}

func (n ConcurrencyOption) handle(o *handleOptions) error {
	if n < 1 || n > protocol.MaxConcurrency {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid function concurrency %d: must be 1 to %d", n, protocol.MaxConcurrency)
	}
	o.concurrency = int(n)
	return nil
}
