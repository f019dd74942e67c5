package app

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// catalog holds the declarations, handlers and middleware of an application.
type catalog struct {
	fault atomic.Pointer[error] // the first invalid declaration

	mu         sync.Mutex
	queues     map[string]protocol.QueueOptions // by target.queue
	isShared   map[string]bool                  // has an entry for each queue; true if App.Queue declares it
	targets    []*target
	middleware []Middleware
	schedules  []client.Schedule
	workers    int // calls of Run that have not returned
}

// report records the error of a declaration, if there is one.
func (c *catalog) report(subject string, err error) {
	if err != nil {
		c.fault.CompareAndSwap(nil, new(fmt.Errorf("failed to declare %s: %w", subject, err)))
	}
}

func (c *catalog) err() error {
	if err := c.fault.Load(); err != nil {
		return *err
	}
	return nil
}

func (c *catalog) addQueue(name string, isShared bool, opts []client.QueueOption) error {
	options, err := client.ResolveOptions(opts...)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queues == nil {
		c.queues, c.isShared = map[string]protocol.QueueOptions{}, map[string]bool{}
	}
	if wasShared, ok := c.isShared[name]; ok && wasShared != isShared {
		return invalidf("a shared queue has the name of a job with its own queue: rename one, or pass the Queue to the job")
	}
	c.isShared[name] = isShared
	if len(opts) == 0 {
		return nil
	}
	if known, ok := c.queues[name]; ok && known != options {
		return invalidf("it has both the options (%s) and (%s): declare them once", known.Describe(), options.Describe())
	}
	c.queues[name] = options
	return nil
}

func (c *catalog) options(queue string) protocol.QueueOptions {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queues[queue]
}

func (c *catalog) addTarget(t *target) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(c.targets, func(other *target) bool { return other.kind == t.kind && other.name == t.name }) {
		return invalidf("the name is taken: declare each %s once", t.kind)
	}
	c.targets = append(c.targets, t)
	return nil
}

// ignoresResults reports whether this program has a handler for the stage with this route that reads no results.
func (c *catalog) ignoresResults(route string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.targets, func(t *target) bool {
		return t.kind == kindStage && t.name == route && t.handler != nil && !t.handler.readsResults
	})
}

// change applies a change to the handlers or middleware, which a running worker would ignore.
func (c *catalog) change(apply func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.workers > 0 {
		panic("app: Work, Use or Schedule was called while the application is running: call it before Run")
	}
	apply()
}

// plan is what one worker serves and declares.
type plan struct {
	targets   []*target
	queues    map[string]protocol.QueueOptions
	schedules []client.Schedule
}

// acquire returns the plan for the handlers with these full names, or for all if there are no names. Handlers and
// middleware cannot change until release is called.
func (c *catalog) acquire(only []string) (plan, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := plan{queues: map[string]protocol.QueueOptions{}, schedules: c.schedules}
	if err := c.err(); err != nil {
		return p, err
	}
	for _, t := range c.targets {
		if t.handler == nil {
			continue
		}
		isServed := len(only) == 0 || slices.ContainsFunc(only, t.isSelectedBy)
		if isServed {
			p.targets = append(p.targets, t)
		}
		if (isServed || t.isScheduled) && t.kind == kindJob || t.kind == kindStage { // a stage needs its options before another one emits to it
			p.queues[t.queue] = c.queues[t.queue]
		}
	}
	for _, name := range only {
		if !slices.ContainsFunc(p.targets, func(t *target) bool { return t.isSelectedBy(name) }) {
			return p, invalidf("the program has no handler for %.200q: pass the short name of a job or stage to Only", name)
		}
	}
	if len(p.targets) == 0 {
		return p, invalidf("the application has no handlers: call Work on a job or stage before Run")
	}
	c.workers++
	return p, nil
}

func (c *catalog) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.workers--
}
