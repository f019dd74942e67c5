// Package invariant lets tests check the state that a shard maintains incrementally. Each component has a Check method
// that recomputes its counts and states from the stored messages and records, and adds the differences to a Report.
package invariant

import (
	"errors"
	"fmt"
	"sync/atomic"
)

var onViolation atomic.Pointer[func(error)]

// Enable makes every shard of the process check its invariants, and panic if it violates one. Only tests call it.
func Enable() { EnableWith(func(err error) { panic(err) }) }

// EnableWith is like Enable, but passes each violation to handle, on the goroutine of the shard.
func EnableWith(handle func(error)) { onViolation.Store(&handle) }

// IsEnabled reports whether the invariants are checked.
func IsEnabled() bool { return onViolation.Load() != nil }

// Fail reports a violation. IsEnabled must be true.
func Fail(err error) { (*onViolation.Load())(err) }

// Report collects the violations that one check finds. The zero value is an empty report.
type Report struct {
	violations []error
	cost       int
}

// Equal adds a violation unless the value that a component has kept equals the recomputed one. subject is the name of
// the queue, execution or component that owns the value.
func (r *Report) Equal[T comparable](subject, value string, kept, recomputed T) {
	if kept != recomputed {
		r.violations = append(r.violations, fmt.Errorf("%s: %s is %+v, but should be %+v", subject, value, kept, recomputed))
	}
}

// Forbid adds a violation if the condition that fault describes is true.
func (r *Report) Forbid(subject, fault string, isTrue bool) {
	if isTrue {
		r.violations = append(r.violations, fmt.Errorf("%s: %s", subject, fault))
	}
}

// Visit counts a message, record, queue or execution that the check has examined.
func (r *Report) Visit() { r.cost++ }

// costPerTick is the average number of visits that a tick may cost.
const costPerTick = 256

// Checker runs the checks of one shard. The zero value has no checks.
type Checker struct {
	Checks []func(*Report)

	debt int // visits that later ticks must make up for
}

// Tick runs the checks and returns their violations. A shard that is larger than costPerTick is checked at
// proportionally fewer ticks, so that the time of a test stays linear in its messages.
func (c *Checker) Tick() error {
	if c.debt = max(0, c.debt-costPerTick); c.debt > 0 {
		return nil
	}
	var r Report
	for _, check := range c.Checks {
		check(&r)
	}
	c.debt = r.cost
	return errors.Join(r.violations...)
}
