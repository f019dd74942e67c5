package driverutil

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	minBackoff = 100 * time.Millisecond // delay before replacing a lost session or connection
	maxBackoff = 3 * time.Second
	// stableAge is the lifetime of a session or connection after which the backoff is reset.
	stableAge = 5 * time.Second
)

// ConsumeLoop is a driver.Consumer that runs one session after another while the prefetch window is
// nonzero. A session is the lifetime of a connection, channel or subscription. A delivery can be
// settled only in the session that received it.
type ConsumeLoop struct {
	// LogError optionally replaces the logging of failed sessions.
	LogError func(err error)
	// Idle optionally supplies the result of WaitIdle between sessions, while the prefetch window
	// is zero. If it is set, a running session must supply that result itself, by replying to
	// IdleChecks. Idle is called on Run's goroutine.
	Idle func() bool

	log        *slog.Logger
	queue      string          // the name on the broker
	ctx        context.Context //nolint:containedctx // the loop's lifetime
	cancel     context.CancelFunc
	ended      chan struct{}
	idleChecks chan chan<- bool

	mu      sync.Mutex
	window  int // zero stops consumption
	spec    driver.QueueSpec
	topic   string
	session SessionControl // nil between sessions
	changed chan struct{}
	err     error     // why the latest session ended
	started time.Time // when the current session started; zero between sessions
}

var _ driver.Consumer = (*ConsumeLoop)(nil)

// SessionControl receives a ConsumeLoop's configuration changes on behalf of a session.
type SessionControl interface {
	SetPrefetch(window int)
	SetTopic(topic string)
}

// NewConsumeLoop returns a loop for a queue. It runs until ctx ends or Stop is called.
func NewConsumeLoop(ctx context.Context, log *slog.Logger, queue string) *ConsumeLoop {
	t := &ConsumeLoop{log: log, queue: queue, ended: make(chan struct{}), changed: make(chan struct{}, 1), idleChecks: make(chan chan<- bool)}
	t.ctx, t.cancel = context.WithCancel(ctx)
	return t
}

// SetPrefetch stores the prefetch window and the queue's specification, and passes the window to
// the current session.
func (t *ConsumeLoop) SetPrefetch(window int, spec, _ driver.QueueSpec) {
	t.mu.Lock()
	t.window, t.spec = window, spec
	session := t.session
	t.mu.Unlock()
	Signal(t.changed)
	if session != nil {
		session.SetPrefetch(window)
	}
}

// SetTopic stores the topic that the queue is bound to and passes it to the current session.
func (t *ConsumeLoop) SetTopic(topic string) {
	t.mu.Lock()
	t.topic = topic
	session := t.session
	t.mu.Unlock()
	if session != nil {
		session.SetTopic(topic)
	}
}

// Stop ends the loop without waiting for it.
func (t *ConsumeLoop) Stop() { t.cancel() }

// Wait blocks until Run has returned.
func (t *ConsumeLoop) Wait() { <-t.ended }

// Buffered returns 0. A driver whose sessions buffer requeued messages overrides it.
func (t *ConsumeLoop) Buffered() int { return 0 }

// WaitIdle waits until deliveries have stopped and reports whether the broker's counts include all
// requeued messages. It returns true immediately unless Idle is set.
func (t *ConsumeLoop) WaitIdle(ctx context.Context) bool {
	if t.Idle == nil {
		return true
	}
	reply := make(chan bool, 1)
	select {
	case t.idleChecks <- reply:
		return <-reply
	case <-t.ended:
		return true
	case <-ctx.Done():
		return false
	}
}

// IdleChecks returns the channel on which the current session receives the calls of WaitIdle.
func (t *ConsumeLoop) IdleChecks() <-chan chan<- bool { return t.idleChecks }

// Changed returns a channel that signals calls of SetPrefetch. A session can use it instead of Attach.
func (t *ConsumeLoop) Changed() <-chan struct{} { return t.changed }

// Run consumes until the loop is stopped. runSession runs one session and returns nil if it ended
// because there was no more demand.
func (t *ConsumeLoop) Run(runSession func(ctx context.Context) error) {
	defer close(t.ended)
	delays := NewBackoff(minBackoff, maxBackoff)
	for t.waitForDemand() {
		start := time.Now()
		t.setStarted(start)
		err := runSession(t.ctx)
		t.setEnded(err)
		if t.ctx.Err() != nil {
			return
		}
		if err == nil || time.Since(start) > stableAge {
			delays.Reset()
		}
		if err == nil {
			continue
		}
		wait := delays.NextBackOff()
		t.logFailure(err, wait)
		Sleep(t.ctx, wait)
	}
}

func (t *ConsumeLoop) setStarted(at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.started = at
}

func (t *ConsumeLoop) setEnded(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.started, t.err = time.Time{}, err
}

// Err returns the error that ended the latest session, until another session has lasted for a few
// seconds. A driver whose sessions wait for a connection overrides it to report that connection's error.
func (t *ConsumeLoop) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.started.IsZero() && time.Since(t.started) > stableAge {
		return nil
	}
	return t.err
}

func (t *ConsumeLoop) logFailure(err error, wait time.Duration) {
	if t.LogError != nil {
		t.LogError(err)
		return
	}
	level := slog.LevelDebug
	if wait < maxBackoff && 2*wait >= maxBackoff { // warn once, after several seconds of failures
		level = slog.LevelWarn
	}
	t.log.Log(t.ctx, level, "failed to consume queue; retrying", "queue", t.queue, "error", err)
}

// waitForDemand blocks until the window is nonzero. It returns false if the loop was stopped.
func (t *ConsumeLoop) waitForDemand() bool {
	for t.Window() == 0 {
		select {
		case <-t.changed:
		case reply := <-t.idleChecks:
			reply <- t.Idle()
		case <-t.ctx.Done():
			return false
		}
	}
	return t.ctx.Err() == nil
}

// Window returns the current prefetch window.
func (t *ConsumeLoop) Window() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.window
}

// Config returns the queue's specification and the topic it is bound to.
func (t *ConsumeLoop) Config() (spec driver.QueueSpec, topic string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.spec, t.topic
}

// Attach makes session the current session and passes it the current window and topic.
func (t *ConsumeLoop) Attach(session SessionControl) {
	t.mu.Lock()
	t.session = session
	window, topic := t.window, t.topic
	t.mu.Unlock()
	session.SetPrefetch(window)
	session.SetTopic(topic)
}

// Detach stops passing changes to the current session.
func (t *ConsumeLoop) Detach() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.session = nil
}
