package cli

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/stopsignal"
)

const (
	// shutdownHookTimeout limits the cleanup after the second signal.
	shutdownHookTimeout = 2 * time.Second
	shutdownHint        = "shutting down; press Ctrl-C to exit immediately"
)

// shutdownHook controls the effect of a SIGINT that aborts a graceful stop. The process exits immediately
// unless a command has registered for a brief cleanup with untilSecondSignal.
type shutdownHook struct {
	ctx        context.Context
	registered atomic.Bool
}

type shutdownHookKey struct{}

// untilSecondSignal returns a context that is canceled when a SIGINT aborts the graceful stop. The caller then has
// shutdownHookTimeout to clean up before the process exits.
func untilSecondSignal(ctx context.Context) context.Context {
	f, ok := ctx.Value(shutdownHookKey{}).(*shutdownHook)
	if !ok {
		return context.WithoutCancel(ctx)
	}
	f.registered.Store(true)
	return f.ctx
}

// notify returns a context that the first SIGINT or SIGTERM cancels. A later SIGINT exits the process (see package
// stopsignal), after a brief cleanup if untilSecondSignal was called. stop returns the exit code of that abort, or 0.
func notify(parent context.Context) (ctx context.Context, stop func() (code int)) {
	aborting, cancel := context.WithCancel(context.WithoutCancel(parent))
	f := &shutdownHook{ctx: aborting}
	var exit *time.Timer // nil until the abort
	ctx, stopWatching := stopsignal.NotifyContext(context.WithValue(parent, shutdownHookKey{}, f), sync.OnceFunc(func() {
		if !f.registered.Load() {
			stopsignal.Exit()
		}
		exit = time.AfterFunc(shutdownHookTimeout, stopsignal.Exit)
		cancel()
	}))
	return ctx, func() int {
		stopWatching()
		cancel()
		if exit == nil {
			return 0
		}
		exit.Stop()
		return stopsignal.AbortCode
	}
}
