package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Limits of the stack that is stored with an error.
const (
	maxStackBytes = 4 << 10
	maxCauses     = 16
	maxCauseBytes = 256
)

// panicError is the error of a handler that panicked. It does not unwrap to the value, because a panic always fails
// the attempt.
type panicError struct {
	value any
	stack string
}

func (p *panicError) Error() string { return fmt.Sprintf("panic: %v", p.value) }

// callRecovering calls f and converts a panic to a *panicError.
func callRecovering(f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = &panicError{r, string(debug.Stack())}
		}
	}()
	return f()
}

// withStack returns the error text to report: text, followed by as much of the stack of err as fits.
func withStack(text string, err error) string { return joinStack(text, stackOf(err)) }

func joinStack(text, stack string) string {
	text = errorText(text)
	room := min(maxStackBytes, protocol.MaxErrorText-len(text)-len(clientwire.StackSeparator))
	if stack != "" && room > 0 {
		return text + clientwire.StackSeparator + truncate(stack, room)
	}
	return text
}

// stackOf returns the types and texts of the errors that err wraps, and the stack trace of a panic. It returns "" for
// an error that has neither.
func stackOf(err error) string {
	var trace string
	if p, ok := errors.AsType[*panicError](err); ok {
		trace = p.stack
		err, _ = p.value.(error)
	}
	lines := appendCauses(nil, err, "")
	if len(lines) < 2 {
		return trace
	}
	return strings.TrimSpace(strings.Join(lines, "\n") + "\n" + trace)
}

// appendCauses appends one line for err and for each error that it wraps. Joined errors are indented.
func appendCauses(lines []string, err error, indent string) []string {
	for ; err != nil && len(lines) < maxCauses; err = errors.Unwrap(err) {
		switch err.(type) { //nolint:errorlint // each link of the chain is examined by itself
		case *rejectError, *retryAfterError:
			continue
		}
		text, prefix := fmt.Sprint(err), "" // unlike err.Error, fmt handles a nil pointer
		if cause := errors.Unwrap(err); cause != nil {
			text = strings.TrimSuffix(text, ": "+fmt.Sprint(cause))
		}
		if len(lines) > 0 {
			prefix = "caused by "
		}
		lines = append(lines, fmt.Sprintf("%s%s%T: %s", indent, prefix, err, oneLine(truncate(text, maxCauseBytes))))
		if joined, ok := err.(interface{ Unwrap() []error }); ok {
			for _, one := range joined.Unwrap() {
				lines = appendCauses(lines, one, indent+"  ")
			}
		}
	}
	return lines
}

// errorText replaces invalid UTF-8 in s and truncates it to protocol.MaxErrorText bytes.
func errorText(s string) string { return truncate(s, protocol.MaxErrorText) }

// truncate replaces invalid UTF-8 in s and shortens it to at most n bytes, at a rune boundary.
func truncate(s string, n int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	return strings.ToValidUTF8(s[:min(len(s), n)], "")
}

// logFailure logs a dead letter as an error with err, any other failed attempt as a warning, and any other unacknowledged
// delivery for debugging.
func (w *Worker) logFailure(ctx context.Context, d *Delivery, end settlement, err error) {
	if end.outcome == protocol.Incompatible {
		w.c.failureLog.WarnContext(ctx, "cannot decode message; handing it back for another worker",
			append(d.LogFields(ctx), w.sourceKey(), w.source(), "error", end.text)...)
		return
	}
	if end.outcome != protocol.Failed && end.outcome != protocol.Rejected {
		if w.c.log.Enabled(ctx, slog.LevelDebug) {
			w.deliveryLogger(ctx, d).DebugContext(ctx, "delivery not acknowledged", "outcome", end.outcome)
		}
		return
	}
	text, stack, hasStack := strings.Cut(end.text, clientwire.StackSeparator)
	attributes := append(d.LogFields(ctx), w.sourceKey(), w.source(), "outcome", end.outcome)
	if hasStack {
		attributes = append(attributes, "stack", stack)
	}
	// The mesh sends the notice of a timeout.
	isLast := end.outcome == protocol.Rejected || d.MaxRetries > 0 && d.Attempt >= d.MaxRetries
	if isLast && !d.isOverdue(time.Now()) && !d.assignment.ended.Load() {
		w.c.log.ErrorContext(ctx, deadLetterRecord, append(attributes, "error", err)...)
		return
	}
	w.c.failureLog.WarnContext(ctx, "handler failed", append(attributes, "error", text)...)
}

// deadLetterRecord is the message of the log record of each dead letter.
const deadLetterRecord = "message is dead-lettered"

func (p *session) onDeadLetter(_ *nats.Msg, n clientwire.DeadLetterNotice) {
	text, stack, hasStack := strings.Cut(n.Error, clientwire.StackSeparator)
	attributes := []any{"message_id", n.MessageID, "attempt", n.Attempt, "job", n.Function}
	if execution, route, err := scope.ParseScoped(n.Queue); err == nil && n.Function == "" {
		attributes = append(attributes[:4], "execution", execution, "stage", route)
	}
	if hasStack {
		attributes = append(attributes, "stack", stack)
	}
	p.c.log.Error(deadLetterRecord, append(appendLabelFields(attributes, n.Labels), "outcome", n.Reason, "error", errors.New(text))...)
}
