// Package logthrottle limits the rate of log messages that a remote client can cause.
package logthrottle

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Burst is the number of records that may be logged at once.
const Burst = 20

// New returns a logger that passes Burst records to log and then one per second. The first record
// after a gap has the attribute "suppressed", which is the number of dropped records.
func New(log *slog.Logger) *slog.Logger {
	return slog.New(handler{Handler: log.Handler(), limiter: new(limiter)})
}

// limiter is a token bucket that gains one token per second and holds at most Burst.
type limiter struct {
	mu         sync.Mutex
	full       time.Time // when the bucket will be full again
	suppressed int64
}

// take reports whether a record may be logged, and if so, how many were dropped before it.
func (l *limiter) take() (suppressed int64, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.full.Before(now) {
		l.full = now
	}
	if l.full.Sub(now) > (Burst-1)*time.Second {
		l.suppressed++
		return 0, false
	}
	suppressed, l.suppressed, l.full = l.suppressed, 0, l.full.Add(time.Second)
	return suppressed, true
}

type handler struct {
	slog.Handler

	limiter *limiter
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	n, ok := h.limiter.take()
	if !ok {
		return nil
	}
	if n > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int64("suppressed", n))
	}
	return h.Handler.Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}
