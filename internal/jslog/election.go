package jslog

import (
	"context"
	"errors"
	"sync"

	"github.com/nats-io/nats.go"
)

// ErrLeaderChanged is the result of a request that was unanswered when the stream elected a leader.
// A write that fails with it may have been stored, or may still be stored later.
var ErrLeaderChanged = errors.New("the stream elected a new leader before it responded")

// ElectionSubject returns the subject on which JetStream announces a new leader of the log's stream.
// The caller should subscribe HandleElection to it.
func (s *Log) ElectionSubject() string { return "$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED." + s.stream }

// HandleElection makes pending calls of Publish, Append and Newest fail with ErrLeaderChanged. A leader
// that steps down drops its requests without a reply, so they would otherwise wait for their timeouts.
func (s *Log) HandleElection(*nats.Msg) {
	s.term.end()
	s.post(func() { s.completePublish(s.serial, 0, ErrLeaderChanged) })
}

// leaderTerm is the time until a stream's next election. The zero value is ready to use.
type leaderTerm struct {
	mu     sync.Mutex
	ctx    context.Context //nolint:containedctx // only a cancellation signal; nil until it is needed
	cancel context.CancelFunc
}

// current returns a context that the next election cancels.
func (t *leaderTerm) current() context.Context {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx == nil {
		t.ctx, t.cancel = context.WithCancel(context.Background())
	}
	return t.ctx
}

func (t *leaderTerm) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx != nil {
		t.cancel()
		t.ctx = nil
	}
}

// duringTerm calls request, and interrupts it with ErrLeaderChanged when the current term ends.
func duringTerm[R any](ctx context.Context, t *leaderTerm, request func(context.Context) (R, error)) (R, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.current(), func() { cancel(ErrLeaderChanged) })() //nolint:contextcheck // the term outlives the request
	reply, err := request(ctx)
	if err != nil && errors.Is(context.Cause(ctx), ErrLeaderChanged) {
		return reply, ErrLeaderChanged
	}
	return reply, err
}
