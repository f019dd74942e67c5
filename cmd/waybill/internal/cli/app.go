package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/user"
	"strings"
	"time"

	"github.com/lmittmann/tint"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	connectRetryWindow = 3 * time.Second  // keeps trying to reach a mesh that may be starting
	connectTimeout     = 10 * time.Second // allows for a server on a busy machine
	requestTimeout     = 30 * time.Second
)

// app holds the state shared by all commands.
type app struct {
	ctx     context.Context // canceled by the first signal or by abort
	abort   context.CancelCauseFunc
	stdin   io.Reader
	stdout  io.Writer
	stderr  io.Writer
	version string
	flags   *globals
	// offline, if not nil, connects to a temporary registry that serves only the configuration of a
	// stopped mesh.
	offline *mesh.ConnectOptions
}

// log returns a logger that writes to stderr.
func (a *app) log(level slog.Level) *slog.Logger {
	if isTerminal(a.stderr) {
		return slog.New(tint.NewTextHandler(unfiltered(a.stderr), &tint.Options{Level: level, TimeFormat: time.TimeOnly, ReplaceAttr: printableAttr}))
	}
	return slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: level}))
}

// printf prints a line of text to stdout, or to stderr with --json. Like hintf, it replaces control
// characters, because the text may come from another user.
func (a *app) printf(format string, args ...any) {
	w := a.stdout
	if a.flags.JSON {
		w = a.stderr
	}
	_, _ = fmt.Fprintln(w, printable(fmt.Sprintf(format, args...)))
}

// hintf prints a line to stderr.
func (a *app) hintf(format string, args ...any) {
	_, _ = fmt.Fprintln(a.stderr, printable(fmt.Sprintf(format, args...)))
}

// show prints value as JSON if --json is set, and calls printText otherwise.
func (a *app) show(value any, printText func()) error {
	if err := a.denial(); err != nil {
		return err // value is incomplete
	}
	if !a.flags.JSON {
		printText()
		return nil
	}
	return a.printJSON(value)
}

// errPartial makes a command exit with ExitUnreachable. Its partial result has already been printed.
var errPartial = errors.New("the result is incomplete")

// showPartial is like show for a result that combines several services. If any is missing, it also prints which, and
// returns errPartial.
func (a *app) showPartial(value any, missing mesh.Missing, printText func()) error {
	if err := a.show(value, printText); err != nil || len(missing) == 0 {
		return err
	}
	for _, text := range missing {
		a.printf("missing: %s", text)
	}
	return errPartial
}

// printJSON writes value to stdout as indented JSON.
func (a *app) printJSON(value any) error {
	e := newJSONEncoder(a.stdout)
	e.SetIndent("", "  ")
	return e.Encode(value)
}

// withServiceHint adds a suggested next step to err if NATS is reachable but no service responded.
func (a *app) withServiceHint(err error) error {
	if !mesh.IsNoResponders(err) {
		return err
	}
	return protocol.Errorf(protocol.CodeOf(err), "%s\n  next: check which services are running with %s; if none are, start a mesh with `waybill up` or select another with --nats or WAYBILL_NATS",
		protocol.AsError(err).Message, a.command("mesh stats"))
}

func withStartHint(err error) error {
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		return err
	}
	return protocol.Errorf(protocol.CodeUnavailable, "%s\n  next: start a mesh with `waybill up`, or select another with --nats or WAYBILL_NATS", protocol.AsError(err).Message)
}

// request calls a function of package admin with the default timeout.
func request[Q, R any](a *app, send func(context.Context, *nats.Conn, Q) (R, error), q Q) (R, error) {
	return requestWithin(a, requestTimeout, send, q)
}

// longRequest is like request, for bulk operations and for listings of any length.
func longRequest[Q, R any](a *app, send func(context.Context, *nats.Conn, Q) (R, error), q Q) (R, error) {
	return requestWithin(a, longTimeout, send, q)
}

// changeTimeout returns the timeout of a request that changes either named messages or any number of them.
func changeTimeout(hasMessageIDs bool) time.Duration {
	if hasMessageIDs {
		return requestTimeout
	}
	return longTimeout
}

// requestWithin is like request with the given timeout.
func requestWithin[Q, R any](a *app, timeout time.Duration, send func(context.Context, *nats.Conn, Q) (R, error), q Q) (R, error) {
	return withAdmin(a, timeout, func(ctx context.Context, nc *nats.Conn) (R, error) { return send(ctx, nc, q) })
}

// withAdmin calls do with a new connection and a context that expires after
// timeout.
func withAdmin[R any](a *app, timeout time.Duration, do func(context.Context, *nats.Conn) (R, error)) (R, error) {
	nc, err := a.connect()
	if err != nil {
		var none R
		return none, err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(a.ctx, timeout)
	defer cancel()
	reply, err := do(ctx, nc)
	return reply, a.withServiceHint(err)
}

// actorName returns user@host, which identifies the operator in message and configuration
// histories.
func actorName() string {
	const maxBytes = 100 // fits wire.MaxConfigActor, and a client name after the "cli/" prefix
	name := cmp.Or(os.Getenv("USER"), unknown)
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return strings.ToValidUTF8(name[:min(len(name), maxBytes)], "")
}

// call sends one request of an operation with the default timeout.
func call[Q, R any](a *app, op wire.Operation[Q, R], q Q) (R, error) {
	return request(a, mesh.Sender(op), q)
}

// requestAndShow sends a request like requestWithin and shows the reply like app.show.
func requestAndShow[Q, R any](a *app, timeout time.Duration, send func(context.Context, *nats.Conn, Q) (R, error), q Q, printText func(*app, *R)) error {
	reply, err := requestWithin(a, timeout, send, q)
	if err != nil {
		return err
	}
	return a.show(reply, func() { printText(a, &reply) })
}

// callAndShow is like requestAndShow, for an operation with the default timeout.
func callAndShow[Q, R any](a *app, op wire.Operation[Q, R], q Q, printText func(*app, *R)) error {
	return requestAndShow(a, requestTimeout, mesh.Sender(op), q, printText)
}
