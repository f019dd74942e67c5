package mesh

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// Service is one instance of a NATS micro service. It owns the endpoint subscriptions and replies
// to discovery requests (nats micro ls, info and stats).
//
// Service is wire-compatible with micro.Service but does not use it. That type hides its
// subscriptions, so a graceful stop could not wait for buffered requests, and it takes a lock for
// every message.
type Service struct {
	nc      *nats.Conn
	o       ServiceOptions
	id      string
	started time.Time

	ctx      context.Context // passed to handlers; canceled by Stop
	cancel   context.CancelFunc
	requests sync.WaitGroup // handler goroutines
	budgets  *budgets

	pauses  pauseGuard
	monitor sync.WaitGroup // the goroutine that calls pauses.run

	mu            sync.Mutex
	subs          []*Subscription
	stopped       bool
	discoverySubs []*Subscription
	stop          Lifecycle
}

// ServiceOptions configures NewService.
type ServiceOptions struct {
	// Name is router, retry, dlq, registry or gateway. The micro service is named waybill-<name>.
	Name string
	// Instance identifies this instance within the service. The default is random.
	Instance string
	// Version is the program's version. The default is 0.0.0. A value that is not a semantic
	// version becomes the build metadata of 0.0.0.
	Version string
	// Logger receives the service's logs. If nil, they are discarded.
	Logger *slog.Logger
	// CheckSender, if not nil, is called before an endpoint handles an administrative change (a
	// request that the audit log records). Its error refuses the request.
	CheckSender func(ctx context.Context) error
	// CheckChange, if not nil, is called before Handle serves an operation that is not idempotent. Its error refuses the request.
	CheckChange func() error
	// User returns the record of a request's sender, or FORBIDDEN if it has none. Without it, the operations with
	// wire.OperationInfo.PerApplication refuse all users.
	User func(ctx context.Context, name string) (*wire.User, error)
}

// NewService returns a service that is discoverable with NATS micro tools. Add endpoints with
// Endpoint, BroadcastEndpoint, Serve and Raw. NewService fails if the connection is closed.
func NewService(nc *nats.Conn, o ServiceOptions) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.Version = semanticVersion(o.Version)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	s := &Service{nc: nc, o: o, id: nuid.Next(), started: meshtime.Now(), budgets: newBudgets()}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.pauses.started = time.Now()
	s.stop.Add("pause guard", func(context.Context) error {
		s.monitor.Wait() // waitForHandlers has canceled s.ctx
		return nil
	})
	s.stop.Add("handlers", s.waitForHandlers)
	s.stop.Add("endpoints", func(ctx context.Context) error { return DrainAll(ctx, s.takeSubs()) })
	if err := s.serveDiscovery(); err != nil {
		s.cancel()
		return nil, err
	}
	s.monitor.Go(func() { s.pauses.run(s.ctx, s.discardBacklog) })
	return s, nil
}

// discardBacklog is called after the process was suspended. It waits until the endpoints have
// discarded the requests buffered in the meantime, and reports whether that was confirmed.
func (s *Service) discardBacklog(ctx context.Context) bool {
	s.o.Logger.Warn("process was suspended; discarding buffered requests")
	s.mu.Lock()
	subs := slices.DeleteFunc(slices.Clone(s.subs), func(e *Subscription) bool { return !e.guarded() })
	s.mu.Unlock()
	return awaitBacklog(ctx, s.nc, subs)
}

// unlessStale wraps h to discard requests that were buffered while the process was suspended. Only
// a queue-group request gets an error reply: a request to a shard's owner may also have reached the
// new owner, whose reply must be the only one.
func (s *Service) unlessStale(e *Subscription, h nats.MsgHandler) nats.MsgHandler {
	return func(m *nats.Msg) {
		if !s.pauses.stale() {
			h(m)
		} else if e.queue != "" {
			s.respondError(m, errPaused)
		}
	}
}

// Conn returns the connection on which the service receives requests.
func (s *Service) Conn() *nats.Conn { return s.nc }

// Flush waits until NATS has registered all subscriptions made so far, after which requests to them
// cannot fail with "no responders". It fails after 10 s or when ctx ends.
func (s *Service) Flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout) // FlushWithContext requires a deadline
	defer cancel()
	return s.nc.FlushWithContext(ctx)
}

const flushTimeout = 10 * time.Second

// Stop stops accepting requests and waits for those already received. If ctx ends first, it cancels
// the handlers' context. The connection stays open. Later calls wait for the first.
func (s *Service) Stop(ctx context.Context) error { return s.stop.Stop(ctx) }

// waitForHandlers waits for all handlers to return. It cancels their context afterwards, or as soon
// as ctx ends.
func (s *Service) waitForHandlers(ctx context.Context) error {
	defer s.cancel()
	stop := context.AfterFunc(ctx, s.cancel)
	s.requests.Wait()
	if stop() {
		return nil
	}
	return ctx.Err()
}

// takeSubs prevents further subscriptions and returns the existing ones.
func (s *Service) takeSubs() []*Subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	return append(slices.Clone(s.subs), s.discoverySubs...)
}

// Subscription is one endpoint of a service.
type Subscription struct {
	name, subject, queue string
	ownerOnly            bool // added by Serve
	acceptsStale         bool // see Service.Listen
	named                bool // added by NamedEndpoint

	nc      *nats.Conn
	subs    []*nats.Subscription // the plain subject and, if users have access, its user form
	running sync.WaitGroup       // handler goroutines
	ended   chan struct{}        // closed after the last handler returned
	counts  endpointStats

	serving     context.Context //nolint:containedctx // ends when draining begins; see Park
	stopServing context.CancelFunc
}

// guarded reports whether the endpoint must discard requests buffered while the process was
// suspended, because another instance takes over its work in that time.
func (e *Subscription) guarded() bool { return e.queue != "" && !e.acceptsStale || e.ownerOnly }

// Drain stops receiving messages and waits until the handler has processed those already received.
// It returns ctx's error if ctx ends first. It may be called more than once.
func (e *Subscription) Drain(ctx context.Context) error { return DrainAll(ctx, []*Subscription{e}) }

// DrainAll drains subs concurrently, because each takes a round trip. See Subscription.Drain.
func DrainAll(ctx context.Context, subs []*Subscription) error {
	var errs []error
	for _, e := range subs {
		errs = append(errs, e.drain())
	}
	for _, e := range subs {
		select {
		case <-e.ended:
		case <-ctx.Done():
			return errors.Join(append(errs, ctx.Err())...)
		}
	}
	return errors.Join(errs...)
}

// drain starts draining the subscription. While disconnected it unsubscribes instead, because no
// more messages can arrive and draining would wait for the server.
func (e *Subscription) drain() error {
	e.stopServing()
	stop := (*nats.Subscription).Unsubscribe
	if e.nc.IsConnected() {
		stop = (*nats.Subscription).Drain
	}
	var errs []error
	for _, sub := range e.subs {
		if err := stop(sub); !errors.Is(err, nats.ErrConnectionClosed) && !errors.Is(err, nats.ErrBadSubscription) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Raw subscribes h to subject, in the given queue group unless queue is empty, and lists the
// endpoint in discovery replies. Messages are passed to h one at a time and in order, so h must be
// fast. Replying is up to h. The subscription lasts until it is drained or the service stops. Raw
// fails after Stop.
func (s *Service) Raw(name, subject, queue string, h nats.MsgHandler) (*Subscription, error) {
	e := &Subscription{name: name, subject: subject, queue: queue}
	if err := s.subscribe(e, &s.subs, e.countCalls(h)); err != nil {
		return nil, err
	}
	return e, nil
}

// Listen is like Raw for notifications, which h receives even if they were buffered while the process was suspended.
func (s *Service) Listen(name, subject, queue string, h nats.MsgHandler) error {
	e := &Subscription{name: name, subject: subject, queue: queue, acceptsStale: true}
	return s.subscribe(e, &s.subs, e.countCalls(h))
}

// subscribe starts e and appends it to list. Every endpoint subscribes here, so no handler receives
// a message with a reserved reply subject. If the endpoint has an access rule, it also serves the
// subject's form for authenticated users.
func (s *Service) subscribe(e *Subscription, list *[]*Subscription, h nats.MsgHandler) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return errors.New("cannot subscribe to " + e.subject + ": service is stopped")
	}
	if e.guarded() {
		h = s.unlessStale(e, h)
	}
	h = subjectguard.Requests(s.o.Logger, h)
	handlers := map[string]nats.MsgHandler{e.subject: h}
	if _, ok := access.RuleFor(e.subject); ok {
		h = serialized(h)
		handlers = map[string]nats.MsgHandler{e.subject: h, clientwire.UserSubject("*", e.subject): fromUser(s.o.Logger, h)}
	}
	e.nc, e.ended = s.nc, make(chan struct{})
	e.serving, e.stopServing = context.WithCancel(context.Background())
	if err := e.start(handlers); err != nil {
		return errors.Join(err, e.drain())
	}
	*list = append(slices.DeleteFunc(*list, (*Subscription).isClosed), e)
	return nil
}

// start subscribes each handler to its subject. It arranges for e.ended to be closed once all of
// these subscriptions are closed and their requests have finished.
func (e *Subscription) start(handlers map[string]nats.MsgHandler) error {
	var open atomic.Int64
	open.Store(int64(len(handlers)))
	for subject, h := range handlers {
		sub, err := e.nc.QueueSubscribe(subject, e.queue, h) // an empty queue name means no group
		if err != nil {
			return err
		}
		e.subs = append(e.subs, sub)
		closed := sync.OnceFunc(func() {
			if open.Add(-1) == 0 {
				go func() { // Drain waits for this goroutine
					e.running.Wait()
					close(e.ended)
				}()
			}
		})
		sub.SetClosedHandler(func(string) { closed() })
		if !sub.IsValid() { // closed before the handler was set
			closed()
		}
	}
	return nil
}

// isClosed reports whether the subscription has ended and its handlers have returned.
func (e *Subscription) isClosed() bool {
	select {
	case <-e.ended:
		return true
	default:
		return false
	}
}

// semanticVersion converts v to a semantic version, as NATS micro requires.
func semanticVersion(v string) string {
	v = strings.TrimPrefix(v, "v")
	if semver.MatchString(v) {
		return v
	}
	build := invalidBuildChars.ReplaceAllString(v, "-")
	if build == "" {
		return "0.0.0"
	}
	return "0.0.0+" + build
}
