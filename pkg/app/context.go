package app

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/client"
)

// attempt is one run of a handler, and the value of attemptKey in its context.
type attempt struct {
	app        *App             // nil if there is a recording
	delivery   *client.Delivery // nil in the direct call of a function
	recording  *Recording       // nil in a worker
	uploads    uploads
	resultsErr atomic.Pointer[error] // the first error of an iteration over Results
}

type attemptKey struct{}

// outcome returns the error that settles the message if the handler or a middleware returns err.
func (at *attempt) outcome(err error) error {
	failure := at.resultsErr.Load()
	if failure == nil || err != nil && errors.Is(*failure, context.Canceled) { // the handler may have canceled it because of err
		return err
	}
	return *failure
}

// Delivery returns the delivery of the handler whose context is ctx, with its execution, attempt number, headers and
// SetProgress. It returns nil in the direct call of a Function, and for any other context.
func Delivery(ctx context.Context) *client.Delivery {
	if at, ok := ctx.Value(attemptKey{}).(*attempt); ok {
		return at.delivery
	}
	return nil
}

// Logger returns App.Logger with the fields of the handler whose context is ctx: stage or job, message_id, attempt and,
// where they apply, execution, trace_id and label.NAME. It returns slog.Default() for any other context.
func Logger(ctx context.Context) *slog.Logger {
	switch at, ok := ctx.Value(attemptKey{}).(*attempt); {
	case !ok, at.recording != nil:
		return slog.Default()
	case at.delivery == nil:
		return at.app.logger()
	default:
		return at.app.logger().With(at.delivery.LogFields(ctx)...)
	}
}

// LogHandler wraps h to add the fields of Logger to each record that is logged with a handler's context, as by
// slog.InfoContext. That includes the records of libraries.
func LogHandler(h slog.Handler) slog.Handler { return logHandler{Handler: h, root: h} }

type logHandler struct {
	slog.Handler

	// Handler is the result of applying steps to root. The fields are added to root, so that they are in no group.
	root  slog.Handler
	steps []func(slog.Handler) slog.Handler
}

func (h logHandler) Handle(ctx context.Context, record slog.Record) error {
	d := Delivery(ctx)
	if d == nil {
		return h.Handler.Handle(ctx, record)
	}
	next := slog.New(h.root).With(d.LogFields(ctx)...).Handler()
	for _, step := range h.steps {
		next = step(next)
	}
	return next.Handle(ctx, record)
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	if len(attrs) > 1 && attrs[0].Key == "message_id" && attrs[1].Key == "attempt" { // Logger is adding the fields
		return h.Handler.WithAttrs(attrs)
	}
	return h.with(func(next slog.Handler) slog.Handler { return next.WithAttrs(slices.Clone(attrs)) })
}

func (h logHandler) WithGroup(name string) slog.Handler {
	return h.with(func(next slog.Handler) slog.Handler { return next.WithGroup(name) })
}

func (h logHandler) with(step func(slog.Handler) slog.Handler) slog.Handler {
	return logHandler{Handler: step(h.Handler), root: h.root, steps: append(slices.Clip(h.steps), step)}
}
