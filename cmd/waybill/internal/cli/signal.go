package cli

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// shutdownHookTimeout limits the cleanup after the second signal.
const shutdownHookTimeout = 2 * time.Second

// shutdownHook controls the effect of a second SIGINT or SIGTERM. The process exits immediately
// unless a command has registered for a brief cleanup with untilSecondSignal.
type shutdownHook struct {
	ctx        context.Context
	cancel     context.CancelFunc
	registered atomic.Bool
	code       atomic.Int32 // exit code, set by the second signal
}

type shutdownHookKey struct{}

// untilSecondSignal returns a context that the second signal cancels. The caller then has
// shutdownHookTimeout to clean up before the process exits.
func untilSecondSignal(ctx context.Context) context.Context {
	f, ok := ctx.Value(shutdownHookKey{}).(*shutdownHook)
	if !ok {
		return context.WithoutCancel(ctx)
	}
	f.registered.Store(true)
	return f.ctx
}

// notify returns a context that the first SIGINT or SIGTERM cancels. A second signal exits the
// process, after a brief cleanup if untilSecondSignal was called. A third signal exits immediately.
func notify(parent context.Context) (ctx context.Context, stop func() (code int)) {
	f := &shutdownHook{}
	f.ctx, f.cancel = context.WithCancel(context.WithoutCancel(parent))
	ctx, cancel := context.WithCancel(context.WithValue(parent, shutdownHookKey{}, f))
	signals := make(chan os.Signal, 3)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-signals:
			cancel()
		case <-done:
			return
		}
		select {
		case s := <-signals:
			f.force(signalExitCode(s))
		case <-done:
			return
		}
		select {
		case s := <-signals:
			os.Exit(signalExitCode(s))
		case <-time.After(shutdownHookTimeout):
			os.Exit(int(f.code.Load()))
		case <-done:
		}
	})
	return ctx, func() int {
		signal.Stop(signals)
		close(done)
		watching.Wait()
		cancel()
		f.cancel()
		return int(f.code.Load())
	}
}

func (f *shutdownHook) force(code int) {
	if !f.registered.Load() {
		os.Exit(code)
	}
	f.code.Store(int32(code))
	f.cancel()
}

// signalExitCode returns the exit code by which a shell reports the signal.
func signalExitCode(s os.Signal) int {
	number, _ := s.(syscall.Signal)
	return 128 + int(number)
}
