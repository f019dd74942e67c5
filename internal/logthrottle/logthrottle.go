// Package logthrottle limits the rate of log messages that a remote client can cause.
package logthrottle

import (
	"context"
	"log/slog"
	"sync/atomic"

	"golang.org/x/time/rate"
)

// Burst is the number of records that may be logged at once.
const Burst = 20

// New returns a logger that passes Burst records to log and then one per second. The first record
// after a gap has the attribute "suppressed", which is the number of dropped records.
func New(log *slog.Logger) *slog.Logger {
	return slog.New(handler{Handler: log.Handler(), limiter: rate.NewLimiter(1, Burst), suppressed: new(atomic.Int64)})
}

type handler struct {
	slog.Handler

	limiter    *rate.Limiter
	suppressed *atomic.Int64
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if !h.limiter.Allow() {
		h.suppressed.Add(1)
		return nil
	}
	if n := h.suppressed.Swap(0); n > 0 {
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
