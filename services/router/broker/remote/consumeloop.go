package remote

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	minBackoff = 100 * time.Millisecond // delay before replacing a lost session
	maxBackoff = 3 * time.Second
	// stableSessionAge is the session lifetime after which the backoff is reset.
	stableSessionAge = 5 * time.Second
)

// ConsumeLoop is a Consumer that runs one session after another while there is demand. A delivery
// can be settled only in the session that received it.
type ConsumeLoop struct {
	log    *slog.Logger
	queue  string          // the name on the broker
	ctx    context.Context //nolint:containedctx // the loop's lifetime
	cancel context.CancelFunc
	ended  chan struct{}

	mu      sync.Mutex
	demand  broker.Demand // a zero window stops consumption
	spec    QueueSpec
	topic   string
	session SessionControl // nil between sessions
	changed chan struct{}
}

var _ Consumer = (*ConsumeLoop)(nil)

// SessionControl receives a ConsumeLoop's configuration changes on behalf of a session.
type SessionControl interface {
	SetPrefetch(window int)
	SetTopic(topic string)
}

// NewConsumeLoop returns a loop for a queue. It runs until ctx ends or Stop is called.
func NewConsumeLoop(ctx context.Context, log *slog.Logger, queue string) *ConsumeLoop {
	t := &ConsumeLoop{log: log, queue: queue, ended: make(chan struct{}), changed: make(chan struct{}, 1)}
	t.ctx, t.cancel = context.WithCancel(ctx)
	return t
}

// SetPrefetch implements Consumer.
func (t *ConsumeLoop) SetPrefetch(d broker.Demand, spec QueueSpec) {
	t.mu.Lock()
	t.demand, t.spec = d, spec
	session := t.session
	t.mu.Unlock()
	select {
	case t.changed <- struct{}{}:
	default:
	}
	if session != nil {
		session.SetPrefetch(d.Window)
	}
}

// SetTopic implements Consumer.
func (t *ConsumeLoop) SetTopic(topic string) {
	t.mu.Lock()
	t.topic = topic
	session := t.session
	t.mu.Unlock()
	if session != nil {
		session.SetTopic(topic)
	}
}

// Stop implements Consumer.
func (t *ConsumeLoop) Stop() { t.cancel() }

// Wait implements Consumer.
func (t *ConsumeLoop) Wait() { <-t.ended }

// Run consumes until the loop is stopped. runSession runs one session and returns nil if it ended
// because there was no more demand.
func (t *ConsumeLoop) Run(runSession func(ctx context.Context) error) {
	defer close(t.ended)
	wait := minBackoff
	for t.waitForDemand() {
		start := time.Now()
		err := runSession(t.ctx)
		if err == nil || time.Since(start) > stableSessionAge {
			wait = minBackoff
		}
		if err == nil {
			continue
		}
		level := slog.LevelDebug
		if wait < maxBackoff && 2*wait >= maxBackoff { // warn once, after several seconds of failures
			level = slog.LevelWarn
		}
		t.log.Log(t.ctx, level, "failed to consume queue; retrying", "queue", t.queue, "error", err)
		Sleep(t.ctx, wait)
		wait = min(2*wait, maxBackoff)
	}
}

// waitForDemand blocks until the window is nonzero. It returns false if the loop was stopped.
func (t *ConsumeLoop) waitForDemand() bool {
	for t.Window() == 0 {
		select {
		case <-t.changed:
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
	return t.demand.Window
}

// Config returns the queue's specification and the topic it is bound to.
func (t *ConsumeLoop) Config() (spec QueueSpec, topic string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.spec, t.topic
}

// Attach makes session the current session and passes it the current window and topic.
func (t *ConsumeLoop) Attach(session SessionControl) {
	t.mu.Lock()
	t.session = session
	window, topic := t.demand.Window, t.topic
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
