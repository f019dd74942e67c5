package httpapi

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"golang.org/x/sync/semaphore"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// freeBodyBytes of each body are read without a reservation. The connection itself uses about as much memory.
	freeBodyBytes = 16 << 10
	// maxDiscardedBytes limits what is read of a body beyond its size limit.
	maxDiscardedBytes = 64 << 20
	// maxBudgetWait limits the wait for a reservation.
	maxBudgetWait = 20 * time.Second
	// slowUploadTime is how long after its reservation an incomplete body counts as slow.
	slowUploadTime = 2 * time.Second
)

var (
	errBudgetFull = protocol.Errorf(protocol.CodeUnavailable, "the gateway has no memory for the request body; the request had no effect: try again with fewer concurrent requests, or raise the gateway's memory limit")
	errSlowUpload = protocol.Errorf(protocol.CodeUnavailable, "the request body arrived too slowly while other requests were waiting for memory; the request had no effect: try again with fewer concurrent requests")
)

// limitBodies returns middleware that applies backpressure once the requests in progress have size bytes of bodies.
// Function calls have a separate budget, because a function may be slow or may itself publish over HTTP.
func limitBodies(size int64) func(huma.Context, func(huma.Context)) {
	general, calls := newBodyBudget(size), newBodyBudget(size)
	return func(ctx huma.Context, next func(huma.Context)) {
		r, w := humago.Unwrap(ctx)
		size := ctx.Operation().MaxBodyBytes // 0 if the operation has no body
		if r.ContentLength >= 0 {
			size = min(size, r.ContentLength)
		}
		if size <= freeBodyBytes {
			next(ctx)
			return
		}
		body := &budgetedBody{budget: general, ctx: r.Context(), source: r.Body, conn: http.NewResponseController(w), size: size}
		if roleOf(ctx.Operation()) == perFunction {
			body.budget = calls
		}
		if callerOf(r.Context()) != nil {
			body.user = mesh.UserOf(r.Context())
		}
		defer func() {
			body.release()
			if body.read >= ctx.Operation().MaxBodyBytes {
				// A client that is still sending would get a connection reset instead of the 413 response.
				_, _ = io.CopyN(io.Discard, r.Body, maxDiscardedBytes)
			}
		}()
		next(bodyContext{ctx, body})
	}
}

// humaContext lets a struct embed huma.Context, which has a method of the same name.
type humaContext = huma.Context

// bodyContext replaces the body of a request.
type bodyContext struct {
	humaContext
	body io.Reader
}

// BodyReader implements huma.Context.
func (c bodyContext) BodyReader() io.Reader { return c.body }

// Unwrap supports humago.Unwrap.
func (c bodyContext) Unwrap() huma.Context { return c.humaContext }

// bodyBudget limits the bytes of request bodies in memory. It is safe for concurrent use.
type bodyBudget struct {
	// share is half of the budget. It is the most that one request or one user can reserve, and the most that slow
	// uploads can keep while other requests wait.
	share       int64
	total, slow *semaphore.Weighted
	waiting     atomic.Int64

	mu     sync.Mutex
	byUser map[string]*semaphore.Weighted
}

func newBodyBudget(size int64) *bodyBudget {
	return &bodyBudget{share: size / 2, total: semaphore.NewWeighted(size), slow: semaphore.NewWeighted(size / 2), byUser: map[string]*semaphore.Weighted{}}
}

// limitsOf returns the semaphores that a request must acquire, in order. user is empty without authentication.
func (b *bodyBudget) limitsOf(user string) []*semaphore.Weighted {
	if user == "" {
		return []*semaphore.Weighted{b.total}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byUser[user] == nil {
		b.byUser[user] = semaphore.NewWeighted(b.share)
	}
	return []*semaphore.Weighted{b.byUser[user], b.total}
}

// watchUpload reports whether an upload with a reservation of n bytes must be aborted. It returns false when ctx ends.
func (b *bodyBudget) watchUpload(ctx context.Context, n int64) bool {
	for mesh.Sleep(ctx, slowUploadTime) {
		if b.slow.TryAcquire(n) {
			<-ctx.Done()
			b.slow.Release(n)
			return false
		}
		if b.waiting.Load() > 0 {
			return true
		}
	}
	return false
}

// deadlines is the part of http.ResponseController that a budgetedBody uses. The methods fail only if the connection
// is closed, which the next read reports.
type deadlines interface {
	SetReadDeadline(t time.Time) error
	SetWriteDeadline(t time.Time) error
}

// budgetedBody reads one request body. It reserves the whole size at once, because partly read bodies would otherwise
// wait for each other forever.
type budgetedBody struct {
	budget *bodyBudget
	ctx    context.Context
	source io.Reader
	conn   deadlines
	user   string
	size   int64 // an upper bound

	read, reserved int64
	held           []*semaphore.Weighted
	stopWatching   func() (wasAborted bool) // nil before the reservation
}

// Read implements io.Reader. It returns a *Problem if the budget refuses the request.
func (b *budgetedBody) Read(p []byte) (int, error) {
	if b.stopWatching == nil && b.read < freeBodyBytes {
		n, err := b.source.Read(p[:min(int64(len(p)), freeBodyBytes-b.read)])
		b.read += int64(n)
		return n, err
	}
	if b.stopWatching == nil && !b.reserve() {
		return 0, problemOf(errBudgetFull)
	}
	n, err := b.source.Read(p)
	if b.read += int64(n); err != nil {
		if b.stopWatching() {
			return 0, problemOf(errSlowUpload)
		}
		b.shrink(min(b.reserved, b.read))
	}
	return n, err
}

// reserve waits for room in the budget, and reports whether it got any.
func (b *budgetedBody) reserve() bool {
	b.resetDeadlines()
	b.budget.waiting.Add(1)
	defer b.budget.waiting.Add(-1)
	wait, cancel := context.WithTimeout(b.ctx, maxBudgetWait)
	defer cancel()
	n := min(b.size, b.budget.share)
	for _, limit := range b.budget.limitsOf(b.user) {
		if limit.Acquire(wait, n) != nil {
			return false
		}
		b.held, b.reserved = append(b.held, limit), n
	}
	b.resetDeadlines()
	upload, finish := context.WithCancel(b.ctx)
	aborted := make(chan bool)
	go func() {
		abort := b.budget.watchUpload(upload, n)
		if abort {
			_ = b.conn.SetReadDeadline(time.Unix(1, 0))
		}
		aborted <- abort
	}()
	b.stopWatching = sync.OnceValue(func() bool {
		finish()
		return <-aborted
	})
	return true
}

// resetDeadlines keeps the wait for a reservation from counting toward the request's timeouts.
func (b *budgetedBody) resetDeadlines() {
	now := time.Now()
	_ = cmp.Or(b.conn.SetReadDeadline(now.Add(readTimeout)), b.conn.SetWriteDeadline(now.Add(writeTimeout)))
}

func (b *budgetedBody) shrink(to int64) {
	for _, limit := range b.held {
		limit.Release(b.reserved - to)
	}
	b.reserved = to
}

// release ends the reservation. It must be called when the request has finished.
func (b *budgetedBody) release() {
	if b.stopWatching != nil {
		b.stopWatching()
	}
	b.shrink(0)
}
