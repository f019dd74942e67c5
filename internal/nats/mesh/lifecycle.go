package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"
)

// Lifecycle runs named cleanup functions once, in reverse order of registration. The zero value is
// ready to use. It is safe for concurrent use.
type Lifecycle struct {
	mu       sync.Mutex
	cleanups []cleanup
	once     sync.Once
	err      error

	done  chan struct{} // created on first use
	ended sync.Once
	cause error
}

type cleanup struct {
	name string
	stop func(context.Context) error
}

// Add registers a cleanup function. A function added after Stop never runs.
func (l *Lifecycle) Add(name string, stop func(context.Context) error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cleanups = append(l.cleanups, cleanup{name, stop})
}

// Stop runs every cleanup function, even if one fails or ctx ends, so each function must check ctx
// itself. It returns the joined errors, each prefixed with its cleanup's name. Later calls wait for
// the first and return the same error.
func (l *Lifecycle) Stop(ctx context.Context) error {
	l.once.Do(func() {
		l.mu.Lock()
		cleanups := l.cleanups
		l.cleanups = nil
		l.mu.Unlock()
		var errs []error
		for _, c := range slices.Backward(cleanups) {
			if err := c.stop(ctx); err != nil {
				errs = append(errs, fmt.Errorf("stopping %s: %w", c.name, err))
			}
		}
		l.err = errors.Join(errs...)
	})
	l.End(l.err)
	return l.err
}

// Go calls each function in a goroutine, and adds one cleanup that cancels their context and waits for them.
func (l *Lifecycle) Go(name string, tasks ...func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range tasks {
		running.Go(func() { run(ctx) })
	}
	l.Add(name, func(context.Context) error {
		cancel()
		running.Wait()
		return nil
	})
}

// Connect is like the function Connect, and adds a cleanup that closes the connection.
func (l *Lifecycle) Connect(ctx context.Context, o ConnectOptions) (*nats.Conn, error) {
	nc, err := Connect(ctx, o)
	if err == nil {
		l.Add("connection", func(context.Context) error { nc.Close(); return nil })
	}
	return nc, err
}

// End closes Done with the given error, without running the cleanups. Only the first call has an effect.
func (l *Lifecycle) End(cause error) {
	l.ended.Do(func() {
		l.Done()
		l.cause = cause
		close(l.done)
	})
}

// Done returns a channel that is closed by End, or when Stop has finished.
func (l *Lifecycle) Done() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.done == nil {
		l.done = make(chan struct{})
	}
	return l.done
}

// Err returns the error with which Done was closed. It must only be called afterwards.
func (l *Lifecycle) Err() error { return l.cause }
