package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	remotes "github.com/waybill-mq/waybill/services/router/broker/remote"
)

// hearing is whether a broker answers. One that hangs is known to be away a while later
// than one that cannot be reached; who asks it does not wait for that, nor one after
// the other.
type hearing struct {
	heard  atomic.Int64 // when it answered last, ns since the epoch
	silent atomic.Int64 // until when it is not asked, likewise

	mu      sync.Mutex
	closed  bool
	waiting sync.WaitGroup // for answers
}

// silence is how long a broker is not asked that has not answered in time.
const silence = 5 * time.Second

// minSilentWait is how long a request must go unanswered before it counts against the broker.
// A request that starts just before its caller's deadline says nothing about the broker.
const minSilentWait = time.Second

// unheard is why the broker is not asked: it is known to be away, and who asks would wait
// for nothing. One that only takes nothing is asked.
func (r *remoteBroker) unheard() error {
	err := r.Away()
	if h, hears := r.Remote.(broker.Hearing); hears {
		err = h.Unheard()
	}
	if err == nil && time.Now().UnixNano() < r.hearing.silent.Load() {
		err = r.doesNotAnswer()
	}
	return err
}

// doesNotAnswer is UNAVAILABLE with the broker's name and address.
func (r *remoteBroker) doesNotAnswer() error {
	return protocol.Errorf(protocol.CodeUnavailable, "the broker %s at %s does not answer: try again when it does", r.shown, r.place)
}

// Depth is the broker's, if it is there. It takes no longer than ctx, however long the
// broker's client waits.
func (r *remoteBroker) Depth(ctx context.Context, queue string, delays []int64) (broker.Depth, error) {
	if err := r.unheard(); err != nil {
		return broker.Depth{}, err
	}
	type answer struct {
		depth broker.Depth
		err   error
	}
	answers, began := make(chan answer, 1), time.Now()
	asked := r.hearing.ask(func() {
		depth, err := r.Remote.Depth(ctx, queue, delays)
		r.hearing.record(err)
		answers <- answer{depth, err}
	})
	if !asked {
		return broker.Depth{}, r.doesNotAnswer()
	}
	select {
	case a := <-answers:
		if a.err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return a.depth, a.err
		}
	case <-ctx.Done():
	}
	return broker.Depth{}, r.missed(ctx, began)
}

// missed is why there is no answer to what was asked then. If the broker has answered
// nothing else since, it is not asked for a while.
func (r *remoteBroker) missed(ctx context.Context, began time.Time) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return ctx.Err()
	}
	if away := r.Away(); away != nil {
		return away
	}
	if r.hearing.heard.Load() < began.UnixNano() && time.Since(began) >= minSilentWait {
		r.hearing.silent.Store(time.Now().Add(silence).UnixNano())
	}
	return r.doesNotAnswer()
}

// Browse is the broker's, if it is there.
func (r *remoteBroker) Browse(ctx context.Context, queue string, n int, id protocol.MessageID) ([]broker.Letter, error) {
	if err := r.unheard(); err != nil {
		return nil, err
	}
	deadLetters, err := r.Remote.Browse(ctx, queue, n, id)
	r.hearing.record(err)
	return deadLetters, err
}

// Act is the broker's, if it is there.
func (r *remoteBroker) Act(ctx context.Context, queue string, a broker.Action) (int64, error) {
	if err := r.unheard(); err != nil {
		return 0, err
	}
	n, err := r.Remote.Act(ctx, queue, a)
	r.hearing.record(err)
	return n, err
}

// Close is the broker's, and waits for who still asks it.
func (r *remoteBroker) Close(ctx context.Context) error {
	return errors.Join(r.Remote.Close(ctx), r.hearing.end(ctx))
}

// record takes the result of a broker request. Any success closes the circuit breaker.
func (h *hearing) record(err error) {
	if err == nil {
		h.heard.Store(time.Now().UnixNano())
		h.silent.Store(0)
	}
}

// ask has f ask in a goroutine of its own; false: the broker is closed.
func (h *hearing) ask(f func()) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.waiting.Go(f)
	}
	return !h.closed
}

func (h *hearing) end(ctx context.Context) error {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	return remotes.Within(ctx, h.waiting.Wait)
}
