package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	// bestEffortTimeout limits requests that may safely fail, such as those at shutdown. The
	// registry detects a departed worker without them.
	bestEffortTimeout        = 2 * time.Second
	initialKeepaliveInterval = time.Second // until the registry specifies an interval
	minRegisterBackoff       = 250 * time.Millisecond
	maxRegisterBackoff       = 5 * time.Second
)

// maxRegisterBatch limits how many new workers and functions are batched into a registration, so
// that the total stays within the registry's per-client limit.
const maxRegisterBatch = 4096

// actionWork describes a worker's requests in a FORBIDDEN error.
const actionWork = "register as a worker"

// sdk identifies this library to the registry.
const sdk = "go"

// session represents this client as a worker in the mesh. It registers subscriptions and functions,
// sends keepalives and replies to requests from routers. The first subscription or Handle call
// starts it.
type session struct {
	c       *Client
	id      string
	tracker *deliveryTracker
	outbox  *outbox

	revalidator *revalidator // set by start

	// registering holds a token during a registration, so that the registry receives registrations
	// in order.
	registering chan struct{}

	mu           sync.Mutex
	started      bool
	closed       bool
	deregistered atomic.Bool // set once deregistration has started
	revision     uint64
	refs         int
	workers      []*Worker
	functions    []*Function
	interval     time.Duration
	unregistered map[any]bool // workers and functions awaiting their first registration
	warned       map[string]bool
	inbox        string // reply subject of keepalives
	// deliveries subscribes to the shared delivery subject assigned by the registry. subscriptions
	// maps the assigned subscription ids to workers.
	deliveries    *nats.Subscription
	subscriptions map[string]*Worker

	settling sync.RWMutex  // read-locked between recording an outcome and sending it
	resentOn atomic.Uint64 // latest connection on which unconfirmed outcomes were resent

	renew      chan struct{} // requests a new registration
	stop       context.CancelFunc
	goroutines sync.WaitGroup
}

func newSession(c *Client) *session {
	return &session{
		c: c, id: rand.Text()[:22], tracker: newDeliveryTracker(),
		registering:  make(chan struct{}, 1),
		interval:     initialKeepaliveInterval,
		unregistered: make(map[any]bool),
		warned:       make(map[string]bool),

		subscriptions: make(map[string]*Worker),
		renew:         make(chan struct{}, 1),
	}
}

func (p *session) nextRef() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refs++
	return strconv.Itoa(p.refs)
}

// addWorker registers w. On failure it leaves the session unchanged.
func (p *session) addWorker(ctx context.Context, w *Worker) error {
	return p.add(ctx, w, func() { p.workers = append(p.workers, w) }, func() {
		p.workers = slices.DeleteFunc(p.workers, func(o *Worker) bool { return o == w })
	})
}

func (p *session) addFunction(ctx context.Context, f *Function) error {
	return p.add(ctx, f, func() { p.functions = append(p.functions, f) }, func() {
		p.functions = slices.DeleteFunc(p.functions, func(o *Function) bool { return o == f })
	})
}

// add calls do to add a worker or function, and registers it. If that fails, it calls undo.
func (p *session) add(ctx context.Context, item any, do, undo func()) error {
	ctx, cancel := p.c.withFailoverTimeout(ctx)
	defer cancel()
	if err := p.checkPermission(ctx, item); err != nil {
		return err
	}
	if err := p.start(); err != nil {
		return err
	}
	p.locked(func() {
		do()
		p.unregistered[item] = true
	})
	err := p.registerNew(ctx, item)
	if w, ok := item.(*Worker); ok && err == nil {
		err = w.rejectionError()
	}
	p.locked(func() {
		delete(p.unregistered, item)
		if err != nil {
			undo()
		}
	})
	if err != nil {
		p.requestRegistration() // the registry may have accepted the request anyway
	}
	return err
}

// checkPermission returns FORBIDDEN if the session has not started and NATS denies the worker
// subjects. A started session would keep sending keepalives and registrations that are denied.
func (p *session) checkPermission(ctx context.Context, item any) error {
	var started bool
	p.locked(func() { started = p.started })
	if started {
		return nil
	}
	denied, err := p.c.deniesSubscription(ctx, p.subject(clientwire.VerbProbe))
	if !denied {
		return err
	}
	if w, ok := item.(*Worker); ok {
		return p.c.forbidden("consume " + w.source())
	}
	return p.c.forbidden(actionWork)
}

// subject returns the subject on which the session serves a verb.
func (p *session) subject(verb string) string {
	return clientwire.WorkerSubject(clientwire.QualifyWorker(p.c.user, p.id), verb)
}

// registerNew registers item together with other pending items, so that thousands of subscriptions
// need only a few requests. If the registry rejects the batch, another item may be the cause, so
// item is retried alone.
func (p *session) registerNew(ctx context.Context, item any) error {
	if err := p.lockRegistration(ctx); err != nil {
		return err
	}
	defer p.unlockRegistration()
	if !p.isUnregistered(item) {
		return nil
	}
	err := p.register(ctx, item, maxRegisterBatch)
	if isRegistryRejection(err) {
		err = p.register(ctx, item, 0)
	}
	return err
}

func (p *session) isUnregistered(item any) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unregistered[item]
}

// isRegistryRejection reports whether err is a rejection by the registry rather than a transport
// failure.
func isRegistryRejection(err error) bool { return protocol.CodeOf(err) != "" && !isTransient(err) }

func (p *session) locked(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

// lockRegistration waits until no other registration is in progress.
func (p *session) lockRegistration(ctx context.Context) error {
	select {
	case p.registering <- struct{}{}:
		return nil
	case <-ctx.Done():
		return contextError(ctx, "timed out waiting for another registration of this client")
	}
}

func (p *session) unlockRegistration() { <-p.registering }

// removeWorker removes w and updates the registration on a best-effort basis.
func (p *session) removeWorker(ctx context.Context, w *Worker) {
	id := w.ID()
	p.remove(ctx, func() {
		p.workers = slices.DeleteFunc(p.workers, func(o *Worker) bool { return o == w })
		delete(p.subscriptions, id)
	})
}

// bindSubscription routes the deliveries of a subscription to w.
func (p *session) bindSubscription(w *Worker, subscription string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.subscriptions[subscription] = w
}

func (p *session) removeFunction(ctx context.Context, f *Function) {
	p.remove(ctx, func() { p.functions = slices.DeleteFunc(p.functions, func(o *Function) bool { return o == f }) })
}

// unbindJobs stops routing jobs to f, so that they are redelivered to other workers.
func (p *session) unbindJobs(f *Function) {
	id := f.jobs.ID()
	p.locked(func() {
		if p.subscriptions[id] == f.jobs { // another Function with the same name may have replaced f
			delete(p.subscriptions, id)
		}
	})
}

func (p *session) remove(ctx context.Context, remove func()) {
	before := p.size()
	p.locked(remove)
	if p.size() != before {
		p.tryRegister(ctx)
	}
}

func (p *session) size() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.workers) + len(p.functions)
}

// tryRegister sends the current registration with a short timeout. On failure it schedules a retry
// in the background.
func (p *session) tryRegister(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, bestEffortTimeout)
	defer cancel()
	if p.lockRegistration(ctx) != nil {
		p.requestRegistration()
		return
	}
	defer p.unlockRegistration()
	if p.isClosed() || !p.c.online.isOpen.Load() || p.register(ctx, nil, maxRegisterBatch) != nil {
		p.requestRegistration()
	}
}

func (p *session) isClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closed
}

// start subscribes to router requests and starts the background goroutines, unless they are already
// running.
func (p *session) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return errClosed()
	}
	if p.started {
		return nil
	}
	p.inbox, p.outbox = p.c.nc.NewInbox(), newOutbox(p.c.nc)
	p.revalidator = newRevalidator(p)
	for subject, handler := range map[string]nats.MsgHandler{
		p.inbox:                              p.onKeepaliveReply,
		p.subject(clientwire.VerbProbe):      func(m *nats.Msg) { p.respond(m, nil) },
		p.subject(clientwire.VerbInFlight):   decodeRequests(p.c.log, p.onInFlightRequest),
		p.subject(clientwire.VerbCancel):     decodeRequests(p.c.log, p.onCancelSignal),
		p.subject(clientwire.VerbResend):     decodeRequests(p.c.log, p.onResendRequest),
		p.subject(clientwire.VerbDeadLetter): decodeRequests(p.c.log, p.onDeadLetter),
		p.subject(clientwire.VerbWarn):       func(m *nats.Msg) { p.c.log.Warn("router warning", "warning", string(m.Data)) },
	} {
		if _, err := p.c.nc.Subscribe(subject, subjectguard.Requests(p.c.log, handler)); err != nil {
			return sendError(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.stop = cancel
	p.goroutines.Go(func() { p.keepRegistered(ctx) })
	p.goroutines.Go(func() { p.outbox.run(ctx) })
	p.goroutines.Go(func() { p.revalidator.lease.run(ctx, p.keepaliveInterval, p.heartbeat) })
	p.goroutines.Go(func() { p.revalidator.run(ctx) })
	p.started = true
	return nil
}

// decodeRequests returns a NATS handler that passes each JSON request to handle, and logs the malformed ones.
func decodeRequests[Q any](log *slog.Logger, handle func(*nats.Msg, Q)) nats.MsgHandler {
	return func(msg *nats.Msg) {
		var q Q
		if err := json.Unmarshal(msg.Data, &q); err != nil {
			log.Warn("ignoring malformed request", "subject", msg.Subject, "error", err)
			return
		}
		handle(msg, q)
	}
}

// requestRegistration schedules a new registration in the background, for example after a reconnect
// or when the registry does not know this worker.
func (p *session) requestRegistration() {
	trySignal(p.renew)
}

// onReconnect shows the mesh at once that the worker is alive, and schedules a new registration.
func (p *session) onReconnect() {
	p.locked(func() {
		if p.started {
			trySignal(p.revalidator.lease.wakeup)
		}
	})
	p.requestRegistration()
}

// heartbeat sends a keepalive with one round trip, which also renews the lease, and reports whether it succeeded. It
// does not wait for registrations, which block while the registry's storage fails over.
func (p *session) heartbeat(ctx context.Context) bool {
	if p.hasRejected() {
		p.requestRegistration()
	}
	connection, mark := p.connection(), p.latestSeq()
	hasResent := p.resentOn.Load() == connection
	if !p.publishKeepalive(connection) || !p.revalidator.lease.renew(ctx, p.c.nc) {
		return false
	}
	if hasResent && p.connection() == connection {
		p.tracker.confirm(mark)
	}
	trySignal(p.revalidator.wakeup)
	return true
}

// keepRegistered performs the scheduled registrations until ctx ends.
func (p *session) keepRegistered(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.renew:
			p.resume(ctx)
		}
	}
}

func (p *session) keepaliveInterval() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(p.interval, clientwire.KeepaliveInterval) // a longer interval would let the lease expire
}

// publishKeepalive publishes the pending outcomes and a keepalive, and reports whether it succeeded.
func (p *session) publishKeepalive(connection uint64) bool {
	p.mu.Lock()
	body, err := json.Marshal(clientwire.Keepalive{
		Revision: p.revision, InFlight: p.tracker.inFlight(), Reconnects: connection, Slow: p.revalidator.lease.isSlow(),
	})
	p.mu.Unlock()
	if err != nil || !p.c.online.isOpen.Load() {
		return false
	}
	p.outbox.flush()
	return p.c.nc.PublishRequest(clientwire.UserSubject(p.c.user, clientwire.SubjectKeepalive+p.id), p.inbox, body) == nil
}

// confirm flushes the connection and marks the outcomes up to the sequence number mark as received,
// unless the client has reconnected meanwhile.
func (p *session) confirm(ctx context.Context, connection, mark uint64) {
	ctx, cancel := context.WithTimeout(ctx, bestEffortTimeout)
	defer cancel()
	if p.resentOn.Load() == connection && p.c.nc.FlushWithContext(ctx) == nil && p.connection() == connection {
		p.tracker.confirm(mark)
	}
}

// latestSeq returns the sequence number of the latest outcome. All outcomes up to it have been
// passed to sendOutcome.
func (p *session) latestSeq() uint64 {
	p.settling.Lock()
	defer p.settling.Unlock()
	return p.tracker.latestSeq()
}

// connection returns the number of reconnects, which identifies the current connection.
func (p *session) connection() uint64 { return p.c.nc.Stats().Reconnects }

func (p *session) onKeepaliveReply(msg *nats.Msg) {
	var reply clientwire.KeepaliveReply
	if msg.Header.Get(protocol.HeaderStatus) == "" && json.Unmarshal(msg.Data, &reply) == nil && !reply.Known {
		p.requestRegistration()
	}
}

// resume resends unconfirmed outcomes and then registers again, retrying with backoff.
func (p *session) resume(ctx context.Context) {
	p.resendOutcomes(ctx)
	wait := minRegisterBackoff
	for ctx.Err() == nil {
		err := p.reregister(ctx, wait)
		if err == nil || ctx.Err() != nil || p.deregistered.Load() || p.c.Err() != nil {
			return
		}
		p.c.log.Warn("registration failed; retrying", "error", err, "wait", wait)
		waitFor(ctx, nil, withJitter(wait))
		wait = min(2*wait, maxRegisterBackoff)
	}
}

// resendOutcomes resends the outcomes that may have been lost with an earlier connection.
func (p *session) resendOutcomes(ctx context.Context) {
	connection, mark := p.connection(), p.latestSeq()
	for _, j := range p.tracker.unconfirmed() {
		p.sendOutcome(j)
	}
	p.outbox.flush()
	p.resentOn.Store(connection)
	p.confirm(ctx, connection, mark)
}

// reregister registers the workers and functions that the registry has already accepted. It omits
// new ones, whose callers register them and receive any rejection.
//
// It sends only one request, because a whole fleet may be registering. On a cluster that request can be lost with a
// node, so the timeout starts short and grows with the caller's backoff.
func (p *session) reregister(ctx context.Context, backoff time.Duration) error {
	timeout := defaultRequestTimeout
	if p.c.clustered {
		growth := int64(backoff / minRegisterBackoff)
		timeout = min(timeout, time.Duration(growth)*repeatInterval)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.lockRegistration(ctx); err != nil {
		return err
	}
	defer p.unlockRegistration()
	return p.register(withoutRepeats(ctx), nil, 0)
}

// register sends the client's complete registration and applies the reply. Of the unregistered
// items, it includes item and up to others more. The caller must hold the registration lock.
func (p *session) register(ctx context.Context, item any, others int) error {
	d := p.buildRegistration(item, others)
	if d == nil {
		return errClosed()
	}
	var registered clientwire.RegisterReply
	if err := p.c.callRegistry(ctx, actionWork, clientwire.SubjectRegister, d, &registered); err != nil {
		return err
	}
	if err := p.apply(ctx, d, &registered); err != nil || !d.application.recordFunctions(d) {
		return err
	}
	return p.register(ctx, nil, 0) // accepts jobs, now that no delivery can precede its subscription id
}

// registration is a register request with the workers and functions that it contains.
type registration struct {
	request clientwire.RegisterRequest
	workers map[string]*Worker // by ref
	// functions is keyed by namespace and id.
	functions   map[clientwire.FunctionSpec]*Function
	all         []any
	application *application
	capacity    int
}

// MarshalJSON encodes the request with the application's current uptime.
func (r *registration) MarshalJSON() ([]byte, error) {
	request := r.request
	request.Application = r.application.declaration(r.capacity)
	return json.Marshal(request)
}

// buildRegistration returns the next registration, or nil once deregistration has started. The
// registry would accept its higher revision and restore the worker.
func (p *session) buildRegistration(item any, others int) *registration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.deregistered.Load() {
		return nil
	}
	p.revision++
	d := &registration{workers: make(map[string]*Worker, len(p.workers)), functions: make(map[clientwire.FunctionSpec]*Function), request: clientwire.RegisterRequest{
		WorkerID: p.id, Name: p.c.name, Namespace: p.c.namespace, SDK: sdk, Revision: p.revision, Frames: true,
		Outcomes:         []protocol.Outcome{protocol.Acknowledged, protocol.Failed, protocol.Rejected, protocol.Cancelled, protocol.Declined, protocol.Timeout},
		EnforcesTimeouts: true,
	}}
	d.application, d.capacity = p.c.application, p.c.capacity
	d.request.LivenessTimeoutMs = p.c.liveness.Milliseconds()
	others = min(others, maxRegisterBatch-(len(p.workers)+len(p.functions)-len(p.unregistered))-1)
	included := func(x any) bool {
		if x == item || !p.unregistered[x] {
			return true
		}
		others--
		return others >= 0
	}
	for _, w := range p.workers {
		if included(w) {
			d.workers[w.spec.Ref] = w
			d.request.Subscriptions = append(d.request.Subscriptions, w.declaration())
			d.all = append(d.all, w)
		}
	}
	for _, f := range p.functions {
		if included(f) {
			d.request.Functions = append(d.request.Functions, f.declaration())
			d.functions[f.spec] = f
			d.all = append(d.all, f)
		}
	}
	d.request.Jobs = !p.closed && !d.application.awaitsFunctions()
	return d
}

// hasRejected reports whether the registry has rejected a previously accepted subscription. The
// session keeps trying to register such a subscription.
func (p *session) hasRejected() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.workers, func(w *Worker) bool { return !p.unregistered[w] && w.rejectionError() != nil })
}

func (p *session) apply(ctx context.Context, d *registration, r *clientwire.RegisterReply) error {
	for i := range r.Subscriptions {
		if w := d.workers[r.Subscriptions[i].Ref]; w != nil {
			w.attach(r.Subscriptions[i].ID)
		}
	}
	for i := range r.Functions {
		if f := d.functions[r.Functions[i].FunctionSpec]; f != nil {
			f.jobs.attach(lastToken(r.Functions[i].Deliver)) // the subject ends with the subscription id
		}
	}
	if err := p.attach(r.Deliver); err != nil {
		return err
	}
	p.warn(r.Warnings)
	for i := range r.Refused {
		if w := d.workers[r.Refused[i].Ref]; w != nil {
			p.reject(w, &r.Refused[i].Error)
		}
	}
	if r.KeepaliveMs > 0 {
		p.locked(func() { p.interval = time.Duration(r.KeepaliveMs) * time.Millisecond })
	}
	// A router may have sent a delivery before the NATS subscription existed. The keepalive makes
	// it try again, and also flushes the subscription.
	if connection, mark := p.connection(), p.latestSeq(); p.publishKeepalive(connection) {
		p.confirm(ctx, connection, mark)
	}
	for _, w := range d.workers {
		if w.rejectionError() == nil {
			w.ready.open()
		}
	}
	for _, f := range d.functions {
		f.jobs.ready.open()
	}
	p.locked(func() {
		for _, x := range d.all {
			delete(p.unregistered, x)
		}
	})
	return nil
}

// attach subscribes to the subject on which all of the client's deliveries arrive. If the subject
// has changed, it replaces and drains the previous subscription.
func (p *session) attach(subject string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.deliveries != nil && p.deliveries.Subject == subject {
		return nil
	}
	sub, err := p.c.nc.Subscribe(subject, p.receive)
	if err == nil {
		err = sub.SetPendingLimits(-1, -1) // the routers bound the deliveries by concurrency and prefetch window
	}
	if err != nil {
		return sendError(err)
	}
	previous := p.deliveries
	p.deliveries = sub
	if previous != nil {
		return sendError(previous.Drain())
	}
	return nil
}

// reject records that the registry rejected w. If w was accepted before, no caller is waiting for
// the error, so it is logged.
func (p *session) reject(w *Worker, reason error) {
	if !p.isUnregistered(w) {
		p.c.log.Warn("registry rejected a previously accepted subscription; retrying", "topic", w.spec.Topic, "error", reason)
	}
	w.reject(reason)
}

func (p *session) warn(warnings []string) {
	for _, text := range warnings {
		if !p.warned[text] {
			p.warned[text] = true
			p.c.log.Warn("registry warning", "warning", text)
		}
	}
}

// onDisconnect marks all workers as not ready and expires the lease, so that deliveries already
// received must be confirmed with their router before they start.
func (p *session) onDisconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.started {
		p.revalidator.lease.expire()
	}
	for _, w := range p.workers {
		w.ready.shut()
	}
	for _, f := range p.functions {
		f.jobs.ready.shut()
	}
}

func (p *session) respond(msg *nats.Msg, data []byte) {
	if err := msg.Respond(data); err != nil {
		p.c.log.Debug("failed to send reply", "subject", msg.Subject, "error", err)
	}
}

// close drains all workers and functions concurrently, deregisters, and stops the background
// goroutines.
func (p *session) close(ctx context.Context) error {
	p.mu.Lock()
	p.closed = true
	started, workers, functions := p.started, slices.Clone(p.workers), slices.Clone(p.functions)
	p.mu.Unlock()
	if !started {
		return nil
	}
	for _, w := range workers {
		w.stopAccepting()
	}
	for _, f := range functions {
		f.jobs.stopAccepting()
	}
	p.announceDrain(ctx)
	err := drainAll(ctx, workers, functions)
	p.mu.Lock()
	deliveries := p.deliveries
	p.mu.Unlock()
	if deliveries != nil {
		drainSubscription(ctx, deliveries)
	}
	p.outbox.flush()
	p.deregister(ctx)
	p.stop()
	p.goroutines.Wait()
	return err
}

func (p *session) announceDrain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, bestEffortTimeout)
	defer cancel()
	if p.c.online.isOpen.Load() && p.lockRegistration(ctx) == nil {
		defer p.unlockRegistration()
		if err := p.register(ctx, nil, maxRegisterBatch); err != nil {
			p.c.log.Debug("failed to announce shutdown", "error", err)
		}
	}
}

func drainAll(ctx context.Context, workers []*Worker, functions []*Function) error {
	var drains sync.WaitGroup
	errs := make([]error, len(workers)+len(functions))
	for i, w := range workers {
		drains.Go(func() { errs[i] = w.drain(ctx) })
	}
	for i, f := range functions {
		drains.Go(func() { errs[len(workers)+i] = f.drain(ctx) })
	}
	drains.Wait()
	return errors.Join(errs...)
}

// deregister ends the registration after all outcomes have reached the server.
func (p *session) deregister(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), bestEffortTimeout)
	defer cancel()
	if !p.c.online.isOpen.Load() || p.c.nc.FlushWithContext(ctx) != nil {
		return
	}
	p.deregistered.Store(true)
	p.mu.Lock()
	deregister := clientwire.DeregisterRequest{WorkerID: p.id, Revision: p.revision}
	p.mu.Unlock()
	if err := p.c.callRegistry(ctx, actionWork, clientwire.SubjectDeregister, deregister, new(protocol.Empty)); err != nil {
		p.c.log.Debug("failed to deregister", "error", err)
	}
}
