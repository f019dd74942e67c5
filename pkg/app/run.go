package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
	"github.com/waybill-mq/waybill/pkg/x/stopsignal"
)

// RunOption configures App.Run.
type RunOption interface {
	configureWorker(w *worker) error
}

type runFunc func(*worker)

func (f runFunc) configureWorker(w *worker) error {
	f(w)
	return nil
}

// Only limits the worker to the jobs, stages, functions and subscribers with these names, which lack the application's
// prefix. Without names, it serves all that have a handler.
func Only(names ...string) RunOption {
	return runFunc(func(w *worker) {
		for _, name := range names {
			w.only = append(w.only, w.app.qualify(name))
		}
	})
}

// Health serves two probes over HTTP at an address such as ":8080". /healthz fails if the worker needs a restart (see
// [client.Client.CheckLive]). /readyz also fails while the worker starts, drains or is disconnected. The worker logs the
// address. The default is "", which serves nothing.
func Health(address string) RunOption {
	return runFunc(func(w *worker) { w.healthAddress = address })
}

// DrainTimeout sets how long a stopping worker waits for its handlers before it cancels them. The default is 25 s.
func DrainTimeout(d time.Duration) RunOption {
	return runFunc(func(w *worker) { w.options = append(w.options, client.DrainTimeout(d)) })
}

// OnReady makes Run call f once all handlers are set up and registered. f must not block.
func OnReady(f func()) RunOption {
	return runFunc(func(w *worker) { w.onReady = append(w.onReady, f) })
}

// WithoutSignals leaves SIGINT and SIGTERM to the caller, which stops the worker by canceling its context.
func WithoutSignals() RunOption {
	return runFunc(func(w *worker) { w.ignoresSignals = true })
}

// worker is the state of one call of Run.
type worker struct {
	app            *App
	only           []string
	concurrency    int // 0 for the default
	healthAddress  string
	options        []client.Option
	onReady        []func()
	ignoresSignals bool

	plan   plan
	health health
}

// Run declares the application's queues and serves its handlers, until ctx is done or the process receives SIGINT or
// SIGTERM. It then drains: running handlers can finish until the DrainTimeout, and are canceled after it. The message of a
// handler that fails meanwhile is requeued without consuming an attempt, because the signal may have killed its
// subprocess. A further SIGTERM is ignored, because launchers forward their own copy. A SIGINT ends the process with the
// exit code 130 if it arrives at least a second after the first signal.
//
// Run returns nil after a complete drain, and TIMEOUT if a handler has ignored its cancellation. It fails immediately if
// a declaration is invalid, a Setup fails or the mesh cannot be reached. Once ready, it outlasts outages, but returns
// FORBIDDEN if its credentials are revoked or expire.
func (a *App) Run(ctx context.Context, opts ...RunOption) (err error) {
	w := &worker{app: a}
	for _, opt := range opts {
		if err := opt.configureWorker(w); err != nil {
			return err
		}
	}
	if w.plan, err = a.catalog.acquire(w.only); err != nil {
		return err
	}
	defer a.catalog.release()
	a.throttledLog.Store(logthrottle.New(a.logger()))
	if !w.ignoresSignals {
		var stop func()
		ctx, stop = stopsignal.NotifyContext(ctx, stopsignal.Exit)
		defer stop()
	}
	if w.healthAddress != "" {
		stop, err := w.health.listen(ctx, w.healthAddress, a.logger())
		if err != nil {
			return err
		}
		defer stop()
	}
	return w.run(ctx)
}

func (w *worker) run(ctx context.Context) error {
	var jobs []string
	largest := protocol.DefaultConcurrency
	for _, t := range w.plan.targets {
		largest = max(largest, t.handler.concurrency)
		if t.kind == kindJob {
			jobs = append(jobs, t.name)
		}
	}
	w.concurrency = cmp.Or(w.concurrency, largest)
	c, err := w.app.connect(ctx, append(w.options, client.WorkerConcurrency(w.concurrency), client.Application(w.app.name, w.plan.queues, jobs...), client.Schedules(w.plan.schedules...))...)
	if err != nil && ctx.Err() != nil {
		return nil // a stop during the start is not a failure
	}
	if err != nil {
		return err
	}
	// What a set-up hook ties to its context, such as a subprocess, must outlast the drain.
	lifetime, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	detach := context.AfterFunc(ctx, cancel)
	err = w.setUp(lifetime)
	if detach() && err == nil {
		err = w.serve(ctx, c)
	}
	if ctx.Err() != nil {
		err = nil // a stop during the start is not a failure
	}
	return errors.Join(err, c.Close(context.WithoutCancel(ctx)))
}

func (w *worker) setUp(ctx context.Context) error {
	done := map[*func(context.Context) error]bool{}
	for _, t := range w.plan.targets {
		for _, setup := range t.handler.setups {
			if done[setup] || ctx.Err() != nil {
				continue
			}
			done[setup] = true
			if err := (*setup)(ctx); err != nil {
				return fmt.Errorf("failed to set up %v: %w", t, err)
			}
		}
	}
	return nil
}

// subscribeAll subscribes the handlers concurrently, so that the client registers hundreds of them in a few requests.
func (w *worker) subscribeAll(ctx context.Context, c *client.Client) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var pending sync.WaitGroup
	for _, t := range w.plan.targets {
		pending.Go(func() {
			if err := w.subscribe(ctx, c, t); err != nil {
				cancel(fmt.Errorf("failed to serve %v: %w", t, err))
			}
		})
	}
	pending.Wait()
	return context.Cause(ctx)
}

func (w *worker) subscribe(ctx context.Context, c *client.Client, t *target) (err error) {
	limit := client.Concurrency(cmp.Or(t.handler.concurrency, w.concurrency))
	switch t.kind {
	case kindJob, kindFunction:
		_, err = c.Handle(ctx, w.app.name, t.name, t.serveFunction, limit)
	case kindObserver:
		_, err = c.Observe(ctx, t.topic, t.serveDelivery, append(slices.Clip(t.subscription), limit)...)
	case kindListener:
		_, err = c.Listen(ctx, t.topic, t.serveDelivery, append(slices.Clip(t.subscription), limit)...)
	default:
		_, err = c.WorkAll(ctx, t.name, t.serveDelivery, limit)
	}
	return err
}

// serve subscribes the handlers, and returns when the worker must stop.
func (w *worker) serve(ctx context.Context, c *client.Client) error {
	if err := w.subscribeAll(ctx, c); err != nil {
		return err
	}
	w.health.client.Store(c)
	w.app.logger().InfoContext(ctx, "worker is ready", "application", w.app.name, "handlers", len(w.plan.targets))
	for _, f := range w.onReady {
		f()
	}
	select {
	case <-ctx.Done():
		w.app.logger().InfoContext(ctx, "worker is draining", "application", w.app.name)
		return nil
	case <-c.Done():
		return c.Err()
	}
}
