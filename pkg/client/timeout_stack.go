package client

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"sync"
	"time"
)

// maxDumpBytes limits the stacks of all goroutines. A handler beyond it gets no stack.
const maxDumpBytes = 64 << 20

// stackSampler returns the stacks of other goroutines. The runtime can only dump all of them, which pauses the
// program, so handlers that time out together share a dump.
type stackSampler struct {
	mu      sync.Mutex
	dump    []byte
	takenAt time.Time
	expiry  *time.Timer
}

// goroutine identifies a goroutine of a workerPool. Only that goroutine may use it.
type goroutine struct{ header string }

// dumpHeader returns the start of g's entry in a dump, such as "goroutine 7 ". Only the first call pays for a stack trace.
func (g *goroutine) dumpHeader() string {
	if g.header == "" {
		trace := make([]byte, 64)
		g.header = "goroutine " + string(bytes.Fields(trace[:runtime.Stack(trace, false)])[1]) + " "
	}
	return g.header
}

// stackOf returns a recent stack of a goroutine, from after the given time.
func (s *stackSampler) stackOf(goroutine string, after time.Time) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.takenAt.After(after) {
		s.takenAt = time.Now()
		s.dump = dumpGoroutines()
		s.expiry = resetTimer(s.expiry, 10*time.Since(s.takenAt), s.discard) // dumps then take a tenth of the time
	}
	start := bytes.Index(s.dump, []byte("\n\n"+goroutine))
	if start < 0 {
		return ""
	}
	stack, _, _ := bytes.Cut(s.dump[start+2:], []byte("\n\n"))
	return string(stack)
}

func (s *stackSampler) discard() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dump, s.takenAt = nil, time.Time{}
}

func dumpGoroutines() []byte {
	for size := 1 << 20; ; size *= 4 {
		dump := make([]byte, size)
		if n := runtime.Stack(dump, true); n < size || size >= maxDumpBytes {
			return dump[:n]
		}
	}
}

// stackContext is a handler's context that records the handler's stack at its deadline, and only then ends. A handler
// that honors its context would otherwise have returned before its stack was read.
type stackContext struct {
	context.Context

	done      chan struct{}
	sampler   *stackSampler
	goroutine string
	startedAt time.Time
	stop      func() bool

	once  sync.Once
	stack string
}

// watch returns the context for a handler that runs on g, the calling goroutine. Call its finish method afterwards.
func (s *stackSampler) watch(ctx context.Context, g *goroutine) *stackContext {
	c := &stackContext{Context: ctx, done: make(chan struct{}), sampler: s, goroutine: g.dumpHeader(), startedAt: time.Now()}
	c.stop = context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			c.capture()
		}
		close(c.done)
	})
	return c
}

func (c *stackContext) Done() <-chan struct{} { return c.done }

func (c *stackContext) Err() error {
	select {
	case <-c.done:
		return c.Context.Err()
	default:
		return nil
	}
}

// capture returns the stack that the handler had at the first call.
func (c *stackContext) capture() string {
	c.once.Do(func() { c.stack = c.sampler.stackOf(c.goroutine, c.startedAt) })
	return c.stack
}

// finish ends the context by canceling its parent. If the stack has not been captured, the handler's error text
// takes its place. That happens when a socket's deadline makes the handler return first.
func (c *stackContext) finish(cancel context.CancelFunc, text string) {
	c.once.Do(func() { c.stack = text })
	if c.stop() {
		cancel()
		close(c.done)
	}
	<-c.done
}

// timeoutText returns the error text and stack of a delivery that has timed out, or "" if no stack is recorded.
func (d *Delivery) timeoutText() string {
	if d.stack == nil {
		return ""
	}
	return joinStack(timeoutError{d.limit}.Error(), d.stack.capture())
}
