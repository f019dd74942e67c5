package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// Lifecycle runs named cleanup functions once, in reverse order of registration. The zero value is
// ready to use. It is safe for concurrent use.
type Lifecycle struct {
	mu       sync.Mutex
	cleanups []cleanup
	once     sync.Once
	err      error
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
	return l.err
}
