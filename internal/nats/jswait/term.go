package jswait

import (
	"context"
	"errors"
	"sync"
)

// ErrLeaderChanged is the result of a request that was unanswered when its stream elected a leader.
// A write that fails with it may have been stored, or may still be stored later.
var ErrLeaderChanged = errors.New("the stream elected a new leader before it responded")

// ElectionSubject returns the subject on which JetStream announces a new leader of a stream.
func ElectionSubject(stream string) string {
	return "$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED." + stream
}

// Term is the time until a stream's next election. A leader that steps down drops its requests without
// a reply, so they would wait for their timeouts unless DuringTerm interrupted them. The zero value is
// ready to use, and a Term is safe for concurrent use.
type Term struct {
	mu     sync.Mutex
	ctx    context.Context //nolint:containedctx // only a cancellation signal; nil until it is needed
	cancel context.CancelFunc
}

// current returns a context that the next election cancels.
func (t *Term) current() context.Context {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx == nil {
		t.ctx, t.cancel = context.WithCancel(context.Background())
	}
	return t.ctx
}

// End starts the next term. Call it for each message on ElectionSubject.
func (t *Term) End() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx != nil {
		t.cancel()
		t.ctx = nil
	}
}

// DuringTerm calls request, and interrupts it with ErrLeaderChanged when the current term ends.
func DuringTerm[R any](ctx context.Context, t *Term, request func(context.Context) (R, error)) (R, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.current(), func() { cancel(ErrLeaderChanged) })() //nolint:contextcheck // the term outlives the request
	reply, err := request(ctx)
	if err != nil && errors.Is(context.Cause(ctx), ErrLeaderChanged) {
		return reply, ErrLeaderChanged
	}
	return reply, err
}
