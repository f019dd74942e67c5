package app

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// handler is the untyped form of the function that Work sets.
type handler struct {
	// call decodes the arguments and runs the middleware and the function. encodeResult is nil if there is no result.
	call         func(ctx context.Context, at *attempt, payload []byte) (encodeResult func() ([]byte, error), err error)
	readsResults bool
	concurrency  int                            // 0 for the default
	setups       []*func(context.Context) error // pointers identify the hooks that handlers share
}

// WorkOption configures the handler of a job, stage, function or subscriber.
type WorkOption interface {
	configureHandler(h *handler) error
}

type workFunc func(*handler) error

func (f workFunc) configureHandler(h *handler) error { return f(h) }

// ConcurrencyOption is the result of Concurrency. It is both a RunOption and a WorkOption.
type ConcurrencyOption int

// Concurrency limits how many handlers one worker runs at once, from 1 to 65,536.
//
// Passed to App.Run, it covers all jobs and stages together. The default is 10, or the largest limit of a served handler
// if that is higher. Passed to Work, it limits that handler, which by default can use all of the worker's concurrency.
// For a limit across workers, use client.QueueConcurrency.
func Concurrency(n int) ConcurrencyOption { return ConcurrencyOption(n) }

func (n ConcurrencyOption) configureHandler(h *handler) error {
	h.concurrency = int(n)
	return n.check()
}

func (n ConcurrencyOption) configureWorker(w *worker) error {
	w.concurrency = int(n)
	return n.check()
}

func (n ConcurrencyOption) check() error {
	if n < 1 || n > protocol.MaxConcurrency {
		return invalidf("invalid concurrency %d: must be 1 to %d", n, protocol.MaxConcurrency)
	}
	return nil
}

// Setup makes App.Run call f once before it receives any message, and so outside any timeout, for example to load a
// model. f runs only in a worker that serves the handler. If several handlers share the option's value, f still runs
// once. Its error ends Run. Its context is canceled if the worker is stopped during the set-up, and when Run returns.
func Setup(f func(context.Context) error) WorkOption {
	return workFunc(func(h *handler) error {
		if f == nil {
			return invalidf("the set-up function is nil: omit Setup")
		}
		h.setups = append(h.setups, &f)
		return nil
	})
}

// Invocation is one run of a handler, as middleware sees it.
type Invocation struct {
	// Name is the full name of the job, stage, function or subscriber, such as shop.send.
	Name string
	// Args has the decoded arguments.
	Args any
}

// Middleware encloses each run of a handler. It calls next to run the handler, and its own error settles the message.
// It runs within the handler's timeout, and not for a message whose arguments cannot be decoded.
type Middleware func(ctx context.Context, call Invocation, next func(context.Context) error) error

// Use adds middleware to all handlers. The first that is added is the outermost. Use panics during Run.
func (a *App) Use(m Middleware) {
	if m == nil {
		a.catalog.report("a middleware", invalidf("the function is nil"))
	}
	a.catalog.change(func() { a.catalog.middleware = append(a.catalog.middleware, m) })
}

// attemptFunc is the common form of all handlers. It is nil if the user's function is nil.
type attemptFunc[A, R any] func(context.Context, *attempt, A) (R, error)

func withResult[A, R any](f func(context.Context, A) (R, error)) attemptFunc[A, R] {
	if f == nil {
		return nil
	}
	return func(ctx context.Context, _ *attempt, args A) (R, error) { return f(ctx, args) }
}

func withNoResult[A any](f func(context.Context, A) error) attemptFunc[A, NoResult] {
	if f == nil {
		return nil
	}
	return func(ctx context.Context, _ *attempt, args A) (NoResult, error) { return NoResult{}, f(ctx, args) }
}

func setHandler[A, R any](t *target, f attemptFunc[A, R], opts []WorkOption) {
	catalog := &t.app.catalog
	if f == nil {
		catalog.report(t.String(), invalidf("the handler is nil"))
	}
	h := &handler{}
	for _, opt := range opts {
		catalog.report(t.String(), opt.configureHandler(h))
	}
	h.call = func(ctx context.Context, at *attempt, payload []byte) (func() ([]byte, error), error) {
		args, err := decodeArgs[A](t, payload)
		if err != nil {
			return nil, err
		}
		var result R
		ctx = context.WithValue(ctx, attemptKey{}, at)
		err = invoke(ctx, catalog.middleware, Invocation{Name: t.name, Args: args}, func(ctx context.Context) (err error) {
			result, err = f(ctx, at, args)
			return at.outcome(err)
		})
		if err = at.outcome(err); err != nil || isNoResult[R]() {
			return nil, err
		}
		return func() ([]byte, error) { return marshal(result) }, nil
	}
	catalog.change(func() { t.handler = h })
}

func invoke(ctx context.Context, middleware []Middleware, call Invocation, f func(context.Context) error) error {
	for _, m := range slices.Backward(middleware) {
		next := f
		f = func(ctx context.Context) error { return m(ctx, call, next) }
	}
	return f(ctx)
}

// serveDelivery is a client.Handler.
func (t *target) serveDelivery(ctx context.Context, d *client.Delivery) error {
	if t.handler.readsResults && !d.HasResults() {
		return client.Reject(invalidf("%v reads results, but the message has none: send it with After or EmitOn, or as a final stage; "+
			"the final stage of a close has results only if all other routes are stages of applications", t))
	}
	at := &attempt{app: t.app, delivery: d}
	if t.app.Blobs != nil {
		ctx = blobref.ForAttempt(ctx)
	}
	payload, err := at.resolve(ctx, d.Data)
	if err != nil {
		return err
	}
	encodeResult, err := t.handler.call(ctx, at, payload)
	if encodeResult != nil && d.KeepsResult() {
		at.uploads.add(t, at.setResult(encodeResult), nil)
	}
	if err != nil {
		return err
	}
	return at.storeBlobs(ctx)
}

// setResult sets the delivery's result, and returns its blob or nil. If the result cannot be encoded or is too large, it
// is omitted if its join does not read it. Otherwise the mesh decides whether the message succeeds without it.
//
// A usable result is always sent, because a newer version of the join's handler may read it.
func (at *attempt) setResult(encodeResult func() ([]byte, error)) *blobref.Object {
	d := at.delivery
	used, limit := d.EmittedBytes()
	data, err := encodeResult()
	object := blobref.New(at.app.Blobs, data, blobref.MaxInlineAfter(used, limit))
	if object != nil {
		data = object.Reference()
	}
	switch isUsable := err == nil && len(data) <= min(clientwire.MaxResultBytes, limit-used); {
	case !isUsable && at.app.catalog.ignoresResults(d.JoinRoute()):
		return nil
	case err != nil:
		d.SetResultError(err)
		return nil
	default:
		d.SetResult(data)
		return object
	}
}

// serveFunction is a client.FunctionHandler, which refuses direct calls of a job because they would bypass the queue's
// options and access restrictions.
func (t *target) serveFunction(ctx context.Context, input []byte) ([]byte, error) {
	if d := client.JobFromContext(ctx); d != nil {
		return nil, t.serveDelivery(ctx, d)
	}
	if t.kind == kindFunction {
		return t.serveCall(ctx, input)
	}
	return nil, protocol.Errorf(protocol.CodeUnsupported, "%s is a job: enqueue it instead of calling it", t.name)
}
