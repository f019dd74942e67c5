package client

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Worker handles the deliveries of one subscription to a route or topic.
type Worker struct {
	c           *Client
	spec        clientwire.SubscriptionSpec
	handler     Handler
	line        *line
	intake      *intake
	destination *tracing.Destination
	ready       *gate

	parents  *handlerParents // canceled at shutdown
	function string          // function id if the worker handles jobs
	watchdog watchdog

	fifo     atomic.Bool // whether the latest delivery came from a FIFO queue; with WorkAll, whether any did
	draining atomic.Bool
	drained  sync.Once
	drainErr error

	mu        sync.Mutex
	id        string // subscription id assigned by the registry
	rejection error  // set while the registry rejects the subscription
}

// Work subscribes h to a route (a queue name) within an execution (one run of a pipeline) and
// returns once the subscription is registered. It returns INVALID_NAME or INVALID_ARGS for invalid
// arguments, UNAVAILABLE or TIMEOUT if the registry cannot be reached, and FORBIDDEN if the client's
// user may not consume the route. A failure does not affect the client's other subscriptions.
//
// Any number of workers, in any number of programs, may share a route: each message goes to one of
// them. The queue stores its ordering and retry options, and a worker that omits one inherits the
// stored value. Work returns CONFLICT if an ordering option contradicts one that another registered
// worker has set.
func (c *Client) Work(ctx context.Context, execution, route string, h Handler, opts ...WorkOption) (*Worker, error) {
	spec, err := routeSpec(h, opts)
	if err != nil {
		return nil, err
	}
	spec.Execution = execution
	if spec.Route, err = scope.Route(execution, route); err != nil {
		return nil, err
	}
	return c.subscribe(ctx, spec, h)
}

// subscribe creates a worker for spec and returns once it is registered.
func (c *Client) subscribe(ctx context.Context, spec clientwire.SubscriptionSpec, h Handler) (*Worker, error) {
	w := c.newWorker(spec, h)
	w.destination = w.spanDestination()
	w.spec.Ref = c.session.nextRef() + spec.Ref
	if err := c.session.addWorker(ctx, w); err != nil {
		return nil, errors.Join(err, w.drain(ctx))
	}
	return w, nil
}

func (c *Client) newWorker(spec clientwire.SubscriptionSpec, h Handler) *Worker {
	w := &Worker{c: c, spec: spec, handler: wrap(h, c.middleware), ready: newGate(), parents: newHandlerParents()}
	w.watchdog.w = w
	if w.line = c.sharedLine; w.line == nil {
		w.line = newLine(&c.pool, c.session, protocol.MaxConcurrency)
	}
	w.intake = w.line.addIntake(spec.Concurrency, w.run)
	return w
}

// routeSpec is like newSpec, but rejects the options that apply only to topics.
func routeSpec(h Handler, opts []WorkOption) (clientwire.SubscriptionSpec, error) {
	spec, err := newSpec(protocol.KindWork, h, opts)
	if err != nil {
		return spec, err
	}
	if spec.ObserverID+spec.Group+spec.Execution != "" {
		return spec, protocol.Errorf(protocol.CodeInvalidArgs, "ObserverID, ConsumerGroup and InExecution apply only to topic subscriptions: omit them from Work")
	}
	return spec, nil
}

// newSpec validates h and converts opts to a subscription spec.
func newSpec(kind protocol.Kind, h Handler, opts []WorkOption) (clientwire.SubscriptionSpec, error) {
	none := clientwire.SubscriptionSpec{}
	if h == nil {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "the handler is nil")
	}
	o := workOptions{}
	for _, opt := range opts {
		if err := opt.work(&o); err != nil {
			return none, err
		}
	}
	if o.filters != nil && kind != protocol.KindObserve {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "Filter applies only to Observe: omit it")
	}
	queue, err := subscriptionOptions(kind, o.queue)
	return clientwire.SubscriptionSpec{
		Name: o.name, Execution: o.execution, ObserverID: o.observerID, Group: o.group,
		Concurrency: o.concurrency, Filters: o.filters, QueueOptions: queue,
	}, err
}

// isFIFO reports whether the worker requested FIFO order or inherited it from its queue.
func (w *Worker) isFIFO() bool { return w.spec.Type == protocol.TypeFIFO || w.fifo.Load() }

// ID returns the subscription id, as shown by `waybill worker subscriptions`.
func (w *Worker) ID() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.id
}

// Ready blocks until the worker is registered. It returns immediately after Work, and blocks after
// a disconnect until the worker has registered again. It returns TIMEOUT if the deadline of ctx
// passes first, and the result of Client.Err if the client has stopped.
func (w *Worker) Ready(ctx context.Context) error {
	if err := w.c.Err(); err != nil {
		return err
	}
	select {
	case <-w.ready.opening():
		return nil
	case <-w.c.Done():
		return w.c.Err()
	case <-ctx.Done():
		return contextError(ctx, "timed out waiting for the worker to be registered")
	}
}

// attach records the subscription id assigned by the registry.
func (w *Worker) attach(id string) {
	w.c.session.bindSubscription(w, id)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.id, w.rejection = id, nil
}

// begin records an incoming delivery. It returns nil for a duplicate or stale delivery, which must
// not run.
func (w *Worker) begin(key, shard string, epoch uint64) *deliveryRecord {
	switch state, j := w.c.session.tracker.begin(key, shard, epoch, w); state {
	case statusNew:
		return j
	case statusStaleOwner:
		w.c.log.Debug("ignoring delivery from a previous shard owner", "shard", shard, "epoch", epoch)
	case statusFinished:
		w.c.session.sendOutcome(j)
	case statusRunning: // the running handler will send the outcome
	}
	return nil
}

// submit enqueues d. It first tags d with the current lease term (period of uninterrupted contact
// with NATS), so that run can detect a loss of contact before starting the handler.
func (w *Worker) submit(d *Delivery) {
	d.assignment.worker, d.assignment.term = w, w.c.session.revalidator.lease.term()
	w.line.submit(d)
}

// admit reports whether the handler of d, which has a slot, may start. If not, d was deferred or declined.
func (w *Worker) admit(d *Delivery) bool {
	p := w.c.session
	if !p.revalidator.admit(d) {
		return false
	}
	if !d.reportsStart {
		return true
	}
	isReported := p.reportStart(w.parents.root, d.record)
	if !p.revalidator.admit(d) { // the lease can expire during the round trip
		return false
	}
	if !isReported {
		p.settle(d.record, settlement{outcome: protocol.Declined})
	}
	return isReported
}

// run calls the handler for d and settles the delivery.
func (w *Worker) run(d *Delivery) {
	if !w.admit(d) {
		w.line.skip(d)
		return
	}
	parent := w.parents.acquire(d.record)
	if parent == nil {
		w.line.skip(d)
		w.c.session.settle(d.record, settlement{outcome: protocol.Revoked})
		return
	}
	defer w.parents.release(d.record)
	ctx, span := w.traceHandler(parent, d)
	d.start()
	ctx, cancel := d.withDeadline(ctx)
	defer cancel()
	d.assignment.cancel, d.handlerCtx = cancel, deliveryContext{ctx, d}
	if a := w.c.application; a != nil {
		d.stack = a.stacks.watch(ctx, d.goroutine)
		d.handlerCtx = deliveryContext{d.stack, d}
	}
	parent.delivery.Store(d)
	w.watchdog.add(ctx, d)
	defer w.watchdog.remove(d)
	end := settlement{outcome: protocol.Failed, text: "the handler called runtime.Goexit"}
	defer func() {
		now := time.Now()
		if d.stack != nil {
			d.stack.finish(cancel, end.text)
		}
		endHandler(span, end)
		w.line.finish(d, now)
		if d.isOverdue(now) && end.outcome != protocol.Revoked {
			end.outcome, end.text = protocol.Timeout, cmp.Or(d.timeoutText(), end.text)
		}
		end.waited, end.ran = d.startedAt.Sub(d.arrivedAt), max(now.Sub(d.startedAt), time.Microsecond)
		end.followUps = d.emitted.seal(end.outcome, d.assignment.ended.Load())
		d.report.seal(&end, func() int { return frame.MaxFollowUpsSize(w.c.nc.MaxPayload()) - len(end.followUps) })
		if d.assignment.ended.Swap(true) {
			w.c.session.revalidator.discard(d)
			return
		}
		w.c.session.settle(d.record, end)
	}()
	err := callRecovering(func() error { return w.handler(&d.handlerCtx, d) })
	if err == nil {
		err = d.emitted.checkFilled()
	}
	end = outcomeOf(ctx, err)
	if w.c.application.isInterrupted(ctx, end) {
		end = requeued(errorText(err.Error()))
	}
	if end.outcome != protocol.Acknowledged {
		w.logFailure(ctx, d, end, err)
	}
}

// Stop ends the subscription gracefully. It stops accepting deliveries and waits for running
// handlers until the client's drain timeout expires or ctx is done. It then cancels the remaining
// handlers and requeues their messages without consuming an attempt.
//
// The error describes any handlers that did not finish. Later calls return the same result.
func (w *Worker) Stop(ctx context.Context) error {
	if w.stopAccepting() {
		w.c.session.tryRegister(ctx)
	}
	err := w.drain(ctx)
	w.c.session.removeWorker(ctx, w)
	return err
}

// stopAccepting declines the deliveries that have not started and all later ones. It returns false if the worker was
// already draining.
func (w *Worker) stopAccepting() bool {
	w.line.close(w.intake)
	return !w.draining.Swap(true)
}

// drain waits for the running handlers. The caller must already have reported to the registry that the worker is
// draining.
func (w *Worker) drain(ctx context.Context) error {
	w.drained.Do(func() {
		w.stopAccepting()
		w.drainErr = w.finish(ctx)
		if r := w.c.session.revalidator; r != nil {
			r.abandon(w)
		}
	})
	return w.drainErr
}

// finish waits for handlers until the drain timeout expires and then cancels them. It requeues the
// messages of handlers that ignore the cancellation.
func (w *Worker) finish(ctx context.Context) error {
	if w.c.awaitHandlers(ctx, w.intake.ended, w.parents.cancelAll) {
		return nil
	}
	held := w.c.session.tracker.runningOn(w)
	if w.isFIFO() {
		// Requeuing would let a FIFO message run twice concurrently.
		return protocol.Errorf(protocol.CodeTimeout, "%d handlers of %s are still running after cancellation; their FIFO message groups are blocked until they return or the process exits",
			len(held), w.source())
	}
	for _, j := range held {
		w.c.session.settle(j, requeued(errShutdown.Error()))
	}
	return protocol.Errorf(protocol.CodeTimeout, "%d handlers of %s are still running after cancellation; their messages were requeued",
		len(held), w.source())
}

// source returns the queue, topic or function name for logs and errors.
func (w *Worker) source() string {
	if w.function != "" {
		return w.function
	}
	if w.spec.Topic != "" {
		return scope.TopicPrefix + w.spec.Topic
	}
	if w.spec.AllExecutions {
		return scope.ScopedName(scope.AllExecutions, w.spec.Route)
	}
	return scope.ScopedName(w.spec.Execution, w.spec.Route)
}

// sourceKey returns the log key for source.
func (w *Worker) sourceKey() string {
	if w.function != "" {
		return "function"
	}
	return "queue"
}

// reject records that the registry rejected the subscription.
func (w *Worker) reject(reason error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rejection = reason
	w.ready.shut()
}

// rejectionError returns the registry's reason for rejecting the subscription, or nil.
func (w *Worker) rejectionError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rejection
}

// declaration returns the worker's entry in a registration request.
func (w *Worker) declaration() clientwire.SubscriptionSpec {
	spec := w.spec
	spec.Draining = w.draining.Load()
	return spec
}
