package client

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Application makes the client a worker of the named application. Package app sets this option, and most programs
// should use that package instead.
//
// queues maps */ROUTE, or the name of a named queue, to its complete options. The client declares them in every
// registration, so its subscriptions must have no queue options. The client also records the stack of a handler that
// times out, and requeues the message of a handler that fails during Close without consuming an attempt.
//
// functions are ids in the client's namespace. The client receives no job until it serves all of them, so that the
// jobs of the first function that it registers do not overtake those with a higher priority.
func Application(name string, queues map[string]protocol.QueueOptions, functions ...string) Option {
	return connectFunc(func(o *options) error {
		o.application = &application{
			name: name, queues: maps.Clone(queues), awaited: slices.Clone(functions),
			startedAt: time.Now(), stopping: make(chan struct{}),
		}
		return scope.CheckApplication(name)
	})
}

// WorkerConcurrency limits the handlers that an application's worker runs at once, for all of its subscriptions and
// jobs together, from 1 to 65,536. Deliveries start in order of arrival. By default, only the Concurrency of each handler
// applies. Connect returns INVALID_ARGS if n is out of range or the option Application is missing.
func WorkerConcurrency(n int) Option {
	return connectFunc(func(o *options) error {
		if n < 1 || n > protocol.MaxConcurrency {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid worker concurrency %d: must be 1 to %d", n, protocol.MaxConcurrency)
		}
		o.capacity = n
		return nil
	})
}

// ResolveOptions returns the values that opts set on a route or named queue. It is the inverse of Options, and returns
// INVALID_ARGS if an option is invalid.
func ResolveOptions(opts ...QueueOption) (protocol.QueueOptions, error) {
	return subscriptionOptions(protocol.KindWork, opts)
}

// EnsureQueue stores opts as an application's first declaration of a named queue, which it creates. Unlike Define, it
// never changes a queue that exists, and it needs only the role producer. It returns INVALID_ARGS for a stage.
func (c *Client) EnsureQueue(ctx context.Context, application, queue string, opts ...QueueOption) error {
	if err := scope.CheckApplication(application); err != nil {
		return err
	}
	_, err := c.define(ctx, protocol.DefineRequest{Queue: queue, Application: application}, opts)
	return err
}

// application is the state of an application's worker. It is nil in any other client.
type application struct {
	name      string
	queues    map[string]protocol.QueueOptions
	schedules []clientwire.DeclaredSchedule
	awaited   []string // functions that must be registered before jobs are accepted; guarded by the registration lock
	startedAt time.Time
	stopping  chan struct{} // closed when Close is called
	stacks    stackSampler
}

// declaration returns the application's entry in a registration request.
func (a *application) declaration(capacity int) *clientwire.Application {
	if a == nil {
		return nil
	}
	return &clientwire.Application{Name: a.name, UptimeMs: time.Since(a.startedAt).Milliseconds(), Concurrency: capacity, Queues: a.queues, Schedules: a.schedules}
}

func (a *application) awaitsFunctions() bool { return a != nil && len(a.awaited) > 0 }

// recordFunctions records the functions of an accepted registration, and reports whether they were the last awaited ones.
func (a *application) recordFunctions(r *registration) bool {
	if !a.awaitsFunctions() {
		return false
	}
	a.awaited = slices.DeleteFunc(a.awaited, func(id string) bool {
		return r.functions[clientwire.FunctionSpec{Namespace: r.request.Namespace, ID: id}] != nil
	})
	return len(a.awaited) == 0
}

// These match the text of an exec.ExitError, because handlers often format that error without wrapping it.
var (
	subprocessSignaled = regexp.MustCompile(`signal: (terminated|interrupt)|exit status (130|143)`)
	subprocessFailed   = regexp.MustCompile(`exit status \d`)
)

// isInterrupted reports whether the worker's shutdown may have caused a handler's failure. systemd and terminals
// signal a handler's subprocesses too. One can die before the worker sees its own signal, so this waits briefly for it.
func (a *application) isInterrupted(ctx context.Context, end settlement) bool {
	if a == nil || end.outcome != protocol.Failed || end.after > 0 {
		return false
	}
	var wait time.Duration
	switch {
	case subprocessSignaled.MatchString(end.text):
		wait = time.Second
	case subprocessFailed.MatchString(end.text): // it may have handled the signal
		wait = 100 * time.Millisecond
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	return waitFor(ctx, a.stopping, wait)
}
