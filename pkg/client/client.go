package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
	"github.com/waybill-mq/waybill/pkg/x/nodewatch"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const (
	dialTimeout       = 5 * time.Second
	maxReconnectDelay = 2 * time.Second
	// defaultRequestTimeout applies to requests whose context has no deadline.
	defaultRequestTimeout = 10 * time.Second
)

// Client is a connection to a mesh. It is safe for concurrent use and reconnects automatically,
// without a limit on attempts, unless its credentials are revoked or expire (see Done).
//
// On a cluster, the client learns the addresses of all nodes, and moves to another node if its own
// crashes, hangs or is cut off from the majority. Publishes, Define and new subscriptions wait
// during the failover and then succeed. Their default timeout is 25 s there, instead of 10 s.
//
// An operation that the client's user may not perform returns FORBIDDEN and is not retried.
type Client struct {
	nc               *nats.Conn
	address          string // the address passed to Connect, with secrets masked
	name             string
	user             string // protocol.LocalUser if the client acts as no user
	secured          bool   // NATS may deny subjects, because it authenticates clients
	clustered        bool   // the NATS server belongs to a cluster
	node             nodewatch.Watcher
	restart          restartWatch
	calls            *callGate
	denials          denials
	login            *loginMonitor
	inboxSuffix      string // appended to publisher inboxes; carries the client's name, if set
	namespace        string
	log              *slog.Logger
	failureLog       *slog.Logger // limits the rate of log
	drainTimeout     time.Duration
	liveness         time.Duration // 0 unless LivenessTimeout is set
	middleware       []Middleware
	application      *application // nil unless the Application option is set
	capacity         int          // 0 unless WorkerConcurrency is set
	sharedLine       *line        // enforces capacity; nil if each subscription has its own line
	online           *gate        // open while connected
	session          *session
	shards           *shardCache
	pool             workerPool // runs all handlers
	sender           *Publisher // used by Publish and PublishMany
	publishSlots     publishSlots
	tracer           *tracing.Tracer // nil if tracing is disabled
	destinations     sync.Map        // maps publish subjects to *tracing.Destination
	destinationCount atomic.Int64    // number of entries in destinations

	lifetime context.Context // canceled with the result of Err
	end      context.CancelCauseFunc
	monitor  sync.WaitGroup // runs login

	mu         sync.Mutex
	publishers map[*Publisher]struct{}
	closing    bool
	closed     chan struct{} // closed when Close has finished
	closeErr   error
}

// Connect connects to the mesh's NATS server at address, for example nats://127.0.0.1:4222. It
// returns UNAVAILABLE if the server cannot be reached within 5 s or before ctx ends,
// INVALID_ARGS if an option is invalid, and FORBIDDEN if the server rejects the credentials or its
// certificate is not trusted.
func Connect(ctx context.Context, address string, opts ...Option) (*Client, error) {
	o := options{name: defaultName(), namespace: protocol.DefaultNamespace, logger: slog.Default(), drainTimeout: DefaultDrainTimeout, tracing: otel.GetTracerProvider()}
	for _, opt := range opts {
		if err := opt.connect(&o); err != nil {
			return nil, err
		}
	}
	if o.capacity > 0 && o.application == nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "WorkerConcurrency applies only to an application's worker: add the option Application, or use Concurrency")
	}
	if err := o.resolveLogin(); err != nil {
		return nil, err
	}
	c := &Client{
		user:    o.user,
		address: redact.URL(address), name: o.name, inboxSuffix: o.inboxSuffix(), namespace: o.namespace, log: o.logger, drainTimeout: o.drainTimeout,
		tracer:      tracing.New(o.tracing, library+"/client", libraryVersion()),
		failureLog:  logthrottle.New(o.logger),
		middleware:  o.middleware,
		application: o.application,
		capacity:    o.capacity,
		liveness:    o.liveness,
		online:      newGate(),
		publishers:  make(map[*Publisher]struct{}),
		closed:      make(chan struct{}),
	}
	c.session, c.calls = newSession(c), &callGate{c: c, passing: newGate()}
	if c.capacity > 0 {
		c.sharedLine = newLine(&c.pool, c.session, c.capacity)
	}
	c.shards = &shardCache{request: c.exchange, fetching: make(chan struct{}, 1)}
	c.login = &loginMonitor{log: c.log, refusals: make(chan refusal, 1), check: func(ctx context.Context, cause error) error {
		return o.auth.CheckWithdrawn(ctx, address, o.nats, cause)
	}}
	c.lifetime, c.end = context.WithCancelCause(context.Background())
	if err := c.open(ctx, address, &o); err != nil {
		c.end(err)
		return nil, err
	}
	c.monitor.Go(c.monitorLogin)
	return c, nil
}

// Namespace returns the client's namespace, which the Namespace option sets.
func (c *Client) Namespace() string { return c.namespace }

// open connects to NATS and starts the client's own publisher. On failure it leaves nothing open.
func (c *Client) open(ctx context.Context, address string, o *options) (err error) {
	if c.nc, err = c.node.Connect(ctx, address, c.natsOptions(o)...); err != nil {
		if explained := o.auth.ExplainWith(ctx, address, o.nats, err); explained != nil {
			return explained
		}
		return protocol.Errorf(protocol.CodeUnavailable, "failed to connect to the mesh at %s (%v): %s",
			c.address, redact.Error(err, address), nodewatch.Advice(err, "check the address or start a mesh with `waybill up`"))
	}
	c.awaitAccountLimits(ctx)
	c.clustered = c.nc.ConnectedClusterName() != ""
	c.secured = c.user != protocol.LocalUser || natsauth.Required(c.nc)
	c.online.open()
	if err = c.checkInbox(ctx); err == nil {
		c.sender, err = c.NewPublisher(MaxPending(senderMaxPending))
	}
	if err != nil {
		c.end(err)
		c.nc.Close()
	}
	return err
}

// awaitAccountLimits makes a round trip, because NATS announces the max_payload of the account only after the login, and
// drops a connection that exceeds it.
func (c *Client) awaitAccountLimits(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	_ = c.nc.FlushWithContext(ctx) // the disconnect handler or the next request reports a failure
}

// monitorLogin stops the client for good if its credentials are revoked or expire.
func (c *Client) monitorLogin() {
	if err := c.login.run(c.lifetime); err != nil {
		c.log.Error("the credentials are no longer valid; not reconnecting", "error", err)
		c.end(err)
		c.nc.Close()
	}
}

// inboxSuffix returns the suffix of publisher inboxes. It contains the client's name if the Name
// option was set.
func (o *options) inboxSuffix() string {
	if !o.named {
		return "."
	}
	return "." + clientwire.PublisherToken(o.name) + "."
}

func (c *Client) natsOptions(o *options) []nats.Option {
	c.node.PingsOnDemand = true
	defaults := []nats.Option{nats.PingInterval(protocol.ClientPingInterval), nats.MaxPingsOutstanding(protocol.ClientMaxPingsOutstanding)}
	return append(slices.Concat(defaults, o.nats),
		nats.CustomReconnectDelay(nodewatch.Backoff(maxReconnectDelay)),
		c.node.Option,
		subjectguard.Connection,
		nats.Name(o.name),
		nats.Timeout(dialTimeout),
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(), // loginMonitor decides whether a refusal is permanent
		nats.PermissionErrOnSubscribe(true),
		nats.SyncQueueLen(1024), // each concurrent call of deniesSubscription would otherwise allocate 512 KiB
		// Disable buffering, so that a failed send is never transmitted later. Publishes wait for
		// the connection instead, and delivery outcomes are resent after a reconnect.
		nats.ReconnectBufSize(-1),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { c.onDisconnect(err) }),
		nats.ReconnectHandler(func(*nats.Conn) { c.onReconnect() }),
		nats.ErrorHandler(func(_ *nats.Conn, s *nats.Subscription, err error) { c.onNATSError(s, err) }),
	)
}

func (c *Client) onDisconnect(err error) {
	c.login.reconnecting.Store(true)
	c.online.shut()
	c.shards.invalidate()
	c.session.onDisconnect()
	for _, p := range c.openPublishers() {
		p.connectionLost()
	}
	if c.checkOpen() == nil {
		c.log.Warn("connection to the mesh lost; reconnecting", "error", err)
	}
}

func (c *Client) openPublishers() []*Publisher {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.publishers))
}

func (c *Client) onReconnect() {
	c.restart.onReconnect()
	c.login.reset()
	c.awaitAccountLimits(c.lifetime)
	c.calls.onReconnect()
	c.online.open()
	c.session.onReconnect()
	c.log.Info("reconnected to the mesh", "server", redact.URL(c.nc.ConnectedUrl()))
}

func (c *Client) onNATSError(s *nats.Subscription, err error) {
	subject, denied := natsauth.DeniedSubject(err)
	if denied && c.onDenied(subject) || c.login.observe(err) {
		return
	}
	if s != nil {
		subject = s.Subject
	}
	c.log.Error("NATS connection error", "subject", subject, "error", err)
}

// Close shuts the client down gracefully and disconnects. It stops accepting deliveries and waits
// for running handlers until the drain timeout expires or ctx is done. It then cancels the
// remaining handlers, requeues their messages without consuming an attempt, and waits for pending
// publishes.
//
// The error describes any work that did not finish. Later calls wait for the first and return its
// result.
func (c *Client) Close(ctx context.Context) error {
	c.mu.Lock()
	first := !c.closing
	c.closing = true
	c.mu.Unlock()
	if !first {
		select {
		case <-c.closed:
			return c.closeErr
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if c.application != nil {
		close(c.application.stopping)
	}
	c.closeErr = errors.Join(c.session.close(ctx), c.closePublishers(ctx))
	c.pool.close()
	c.nc.Close()
	c.end(errClosed())
	c.calls.close()
	c.monitor.Wait()
	close(c.closed)
	return c.closeErr
}

func (c *Client) closePublishers(ctx context.Context) error {
	publishers := c.openPublishers()
	errs := make([]error, 0, len(publishers))
	for _, p := range publishers {
		errs = append(errs, p.Close(ctx))
	}
	return errors.Join(errs...)
}

// checkOpen returns UNAVAILABLE if Close has been called, and FORBIDDEN if the credentials are no
// longer valid.
func (c *Client) checkOpen() error {
	if err := c.Err(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing {
		return errClosed()
	}
	return nil
}

func errClosed() error {
	return protocol.Errorf(protocol.CodeUnavailable, "the client is closed")
}

// waitConnected blocks until the client is connected. If it fails, the caller knows that nothing
// was sent.
func (c *Client) waitConnected(ctx context.Context) error {
	if c.online.isOpen.Load() {
		return nil
	}
	ctx, cancel := c.withFailoverTimeout(ctx)
	defer cancel()
	select {
	case <-c.online.opening():
		return nil
	case <-c.Done():
		return c.Err()
	case <-ctx.Done():
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	if c.login.refused.Load() {
		return protocol.Errorf(protocol.CodeUnavailable, "the mesh at %s refuses the login; nothing was sent (it may be starting; if this persists, check the credentials)", c.address)
	}
	return protocol.Errorf(protocol.CodeUnavailable, "not connected to the mesh at %s; nothing was sent (check that `waybill up` is running)", c.address)
}

// markDisconnected makes waitConnected block. It is called when a send detects a lost connection
// before the disconnect handler has run.
func (c *Client) markDisconnected() {
	c.online.shut()
	if c.nc.IsConnected() {
		c.online.open()
	}
}

// request sends q as JSON to a service and returns the reply. It converts connection errors and error
// replies to coded errors. action describes the request in a FORBIDDEN error. The request must be
// idempotent, because on a cluster it is repeated until the failover is over.
func (c *Client) request(ctx context.Context, action, subject string, q any) (*nats.Msg, error) {
	ctx, cancel := c.withFailoverTimeout(ctx)
	defer cancel()
	send := func(ctx context.Context) (*nats.Msg, error) {
		if err := c.waitConnected(ctx); err != nil {
			return nil, err
		}
		body, err := json.Marshal(q) // at each send, because a registration has the worker's current uptime
		if err != nil {
			return nil, protocol.AsError(err)
		}
		return c.requestOnce(ctx, action, &nats.Msg{Subject: subject, Data: body})
	}
	if ctx.Value(noRepeatsKey{}) != nil {
		return send(ctx)
	}
	if !c.clustered {
		return c.restart.sendAcross(ctx, send)
	}
	reply, err := repeatRequest(ctx, repeatInterval, isTransient, send)
	return reply, c.withOutageCause(err)
}

func (c *Client) requestOnce(ctx context.Context, action string, msg *nats.Msg) (*nats.Msg, error) {
	reply, err := c.exchange(ctx, msg)
	if errors.Is(err, errDenied) {
		return nil, c.forbidden(action)
	}
	if err != nil {
		return nil, requestError(ctx, msg.Subject, err)
	}
	return reply, replyError(reply, protocol.CodeInternal)
}

// exchange sends msg to a service once and returns the reply. It changes the subject of msg to the
// form for the client's user. The errors are those of roundTrip.
func (c *Client) exchange(ctx context.Context, msg *nats.Msg) (*nats.Msg, error) {
	msg.Subject = clientwire.UserSubject(c.user, msg.Subject)
	return c.roundTrip(ctx, msg, c.nc.RequestMsgWithContext)
}

// roundTrip waits for the connection and sends msg with request. It returns errDenied if NATS
// denies the subject. Errors from the NATS connection are returned without a protocol code.
func (c *Client) roundTrip(ctx context.Context, msg *nats.Msg, request func(context.Context, *nats.Msg) (*nats.Msg, error)) (*nats.Msg, error) {
	watched := ctx
	if c.secured {
		var stop func()
		watched, stop = c.denials.watch(ctx, msg.Subject)
		defer stop()
	}
	for {
		if err := c.waitConnected(ctx); err != nil {
			return nil, err
		}
		reply, err := request(watched, msg)
		if err != nil && errors.Is(context.Cause(watched), errDenied) {
			return nil, errDenied
		}
		if !errors.Is(err, nats.ErrReconnectBufExceeded) {
			return reply, err
		}
		c.markDisconnected()
	}
}

// withDefaultTimeout applies timeout to ctx if ctx has no deadline.
func withDefaultTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

func requestError(ctx context.Context, subject string, err error) error {
	switch {
	case protocol.CodeOf(err) != "":
		return err
	case errors.Is(err, nats.ErrNoResponders):
		return protocol.Errorf(protocol.CodeUnavailable, noServicePrefix+"%s (check `waybill mesh stats` or run `waybill up`)", subject)
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err()
	case errors.Is(err, nats.ErrTimeout), errors.Is(err, context.DeadlineExceeded):
		return protocol.Errorf(protocol.CodeTimeout, "request to %s timed out", subject)
	default:
		return sendError(err)
	}
}

// sendError converts a NATS send error to a coded error. It returns nil if err is nil.
func sendError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, nats.ErrMaxPayload):
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the message exceeds the maximum payload size: send a reference to the data instead")
	case errors.Is(err, nats.ErrConnectionClosed):
		return errClosed()
	default:
		return protocol.Errorf(protocol.CodeUnavailable, "failed to send the message: %v", err)
	}
}

// replyError returns the error in a reply, or nil if the reply is not an error. An error without a
// code gets the code fallback.
func replyError(reply *nats.Msg, fallback protocol.Code) error {
	if reply.Header.Get(protocol.HeaderServiceErrorCode) == "" && reply.Header.Get(protocol.HeaderServiceError) == "" {
		return nil
	}
	if e := protocol.ParseErrorBody(reply.Data); e != nil {
		return e
	}
	return protocol.Errorf(fallback, "%s", reply.Header.Get(protocol.HeaderServiceError))
}

func defaultName() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return fmt.Sprintf("%s/%s", host, filepath.Base(os.Args[0]))
}

// callRegistry sends q to the registry as JSON and decodes the reply. action names the operation in a
// FORBIDDEN error.
func (c *Client) callRegistry(ctx context.Context, action, subject string, q, reply any) error {
	msg, err := c.request(ctx, action, subject, q)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(msg.Data, reply); err != nil {
		return protocol.Errorf(protocol.CodeInternal, "invalid reply from the registry: %v", err)
	}
	return nil
}
