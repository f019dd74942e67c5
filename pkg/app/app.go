package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/blob"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// App is an application: a named set of jobs and stages, and the options of their queues. Programs that use the same
// name are one application, whatever their language. Create one with New.
//
// An App connects at its first use, so it can be a package variable. Its fields are optional, and must be set before
// that. Its methods are safe for concurrent use.
type App struct {
	// Address has the mesh's NATS URLs, separated by commas. The default is the variable WAYBILL_NATS or NATS_URL, or
	// else nats://127.0.0.1:4222.
	Address string
	// Auth has the credentials and TLS settings. By default, they come from natsauth.FromEnv and WAYBILL_USER.
	Auth *natsauth.Options
	// Logger receives the records of the SDK and of the function Logger. The default is slog.Default().
	Logger *slog.Logger
	// Blobs holds the arguments and results whose JSON exceeds 64 KiB, or 16 KiB for the arguments of a final stage.
	// All programs of the application need the same store. By default there is none, and the mesh's size limits apply.
	//
	// While the store is unavailable, a sender gets UNAVAILABLE. A worker snoozes a message that it cannot read. It
	// retries the uploads of a finished handler until the timeout, which fails the attempt.
	//
	// Once a handler or a start has used half of its size limit, values above 2 KiB go to the store too.
	Blobs blob.Store
	// Options are further options for the connections, such as client.LivenessTimeout.
	Options []client.Option

	name         string
	catalog      catalog
	connecting   chan struct{} // holds a token while the producer connects
	producer     atomic.Pointer[client.Client]
	throttledLog atomic.Pointer[slog.Logger] // limits the rate of Logger; set by Run
}

// New returns the application with this name, which has 1 to 64 letters, digits, _ or -. In the mesh, the name and a dot
// start the names of its jobs, stages and queues. The name is also the namespace of its jobs and functions.
//
// Declarations return no errors. If a name or option is invalid, Run and every call that creates a message return
// INVALID_NAME or INVALID_ARGS.
func New(name string) *App {
	a := &App{name: name, connecting: make(chan struct{}, 1)}
	a.catalog.report("the application", scope.CheckApplication(name))
	return a
}

// Client returns the connection through which the application enqueues, for topics, batches and anything else. It
// connects if necessary, with the errors of client.Connect. Call App.Close instead of closing it.
func (a *App) Client(ctx context.Context) (*client.Client, error) {
	if recordingOf(ctx) != nil {
		return nil, protocol.Errorf(protocol.CodeUnsupported, "this call needs a mesh, but its context comes from Record: test the handler with package waybilltest")
	}
	if c := a.producer.Load(); c != nil {
		return c, nil
	}
	select {
	case a.connecting <- struct{}{}:
		defer func() { <-a.connecting }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", protocol.Errorf(protocol.CodeUnavailable, "not connected to the mesh yet; nothing was sent"), ctx.Err())
	}
	if c := a.producer.Load(); c != nil {
		return c, nil
	}
	c, err := a.connect(ctx)
	if err != nil {
		return nil, err
	}
	a.producer.Store(c)
	return c, nil
}

// Close closes the connection through which the application enqueues. A later use connects again. Close does not stop
// Run, which has its own connection. A program can exit without it, because Enqueue returns only after the commit.
func (a *App) Close(ctx context.Context) error {
	if c := a.producer.Swap(nil); c != nil {
		return c.Close(ctx)
	}
	return nil
}

func (a *App) qualify(name string) string { return a.name + "." + name }

func (a *App) logger() *slog.Logger { return cmp.Or(a.Logger, slog.Default()) }

func (a *App) connect(ctx context.Context, extra ...client.Option) (*client.Client, error) {
	opts, err := a.loginOptions()
	if err != nil {
		return nil, err
	}
	opts = append(opts, client.Namespace(a.name), client.Logger(a.logger()))
	address := cmp.Or(a.Address, os.Getenv("WAYBILL_NATS"), os.Getenv("NATS_URL"), "nats://127.0.0.1:4222")
	c, err := client.Connect(ctx, address, slices.Concat(opts, a.Options, extra)...)
	if err == nil && c.Namespace() != a.name {
		return nil, errors.Join(invalidf("client.Namespace does not apply to an application, whose namespace is its name: remove the option"), c.Close(ctx))
	}
	return c, err
}

func (a *App) loginOptions() ([]client.Option, error) {
	if a.Auth != nil {
		return []client.Option{client.Auth(*a.Auth)}, nil
	}
	auth, err := natsauth.FromEnv()
	opts := []client.Option{client.Auth(auth)}
	if user := os.Getenv("WAYBILL_USER"); user != "" {
		opts = append(opts, client.User(user))
	}
	return opts, err
}

func invalidf(format string, args ...any) error {
	return protocol.Errorf(protocol.CodeInvalidArgs, format, args...)
}
