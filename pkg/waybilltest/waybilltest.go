// Package waybilltest gives a test a real, temporary mesh:
//
//	func TestOrders(t *testing.T) {
//		mesh := waybilltest.Start(t)
//		mesh.Serve(shop)
//		…
//	}
//
// The mesh is a child process, so the package adds no modules to an application. To test a handler without a mesh, use
// [app.Record].
package waybilltest

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// timeout limits each wait of this package. It is long because test machines are often busy.
const timeout = time.Minute

// Mesh is a mesh that stops when its test ends. Its methods fail the test on an error, so call them
// from the test's goroutine.
type Mesh struct {
	// NATS is the URL for clients, and HTTP is the URL of the HTTP API and the console.
	NATS, HTTP string

	t testing.TB
}

// Start runs `waybill up` with any further flags, and returns when the mesh is ready. The mesh has the builtin broker,
// free loopback ports and a temporary data directory, and does not fsync each publish. It ignores the variables WAYBILL_*
// and NATS_*. Its warnings go to the test's output. Tests may start meshes in parallel.
//
// The program is the one that the variable WAYBILL_PROGRAM names, or else waybill from PATH. If there is neither, Start
// builds the SDK's version of it into the user's cache directory, which takes minutes the first time.
func Start(t testing.TB, flags ...string) *Mesh {
	t.Helper()
	program, err := findProgram()
	if err != nil {
		t.Fatalf("waybilltest: failed to find or build the waybill program (add it to PATH, or set WAYBILL_PROGRAM): %v", err)
	}
	args := append([]string{"up", "--data=" + t.TempDir(), "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--sync=2m"}, flags...)
	ctx, kill := context.WithCancel(context.Background()) // t.Context ends before the cleanups, which need the mesh
	cmd := exec.CommandContext(ctx, program, args...)     //nolint:gosec // the test chooses the program
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "WAYBILL_") || strings.HasPrefix(v, "NATS_") })
	cmd.Stderr, cmd.SysProcAttr = t.Output(), processAttributes()

	m, ready, exited := &Mesh{t: t}, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(exited)
		err = m.run(cmd, ready)
	}()
	t.Cleanup(func() {
		kill()
		<-exited
	})
	select {
	case <-ready:
	case <-exited:
		t.Fatalf("waybilltest: failed to start the mesh with %s: %v", program, err)
	case <-time.After(timeout):
		t.Fatalf("waybilltest: the mesh is not ready after %v", timeout)
	}
	return m
}

var readyLine = regexp.MustCompile(`NATS (\S+), HTTP (\S+),`)

// run runs cmd until it exits. It closes ready once it has set the addresses of m.
func (m *Mesh) run(cmd *exec.Cmd, ready chan<- struct{}) error {
	runtime.LockOSThread() // the signal of processAttributes is sent when the thread that started the process ends
	defer runtime.UnlockOSThread()
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if urls := readyLine.FindStringSubmatch(lines.Text()); urls != nil && m.NATS == "" {
			m.NATS, m.HTTP = urls[1], urls[2]
			close(ready)
		}
	}
	return cmd.Wait()
}

// Connect returns a new client that is closed when the test ends. Handlers that still run at that
// time are canceled immediately, unless opts include client.DrainTimeout.
func (m *Mesh) Connect(opts ...client.Option) *client.Client {
	m.t.Helper()
	defaults := []client.Option{client.Logger(newLogger(m.t)), client.DrainTimeout(0)}
	c, err := client.Connect(m.t.Context(), m.NATS, append(defaults, opts...)...)
	if err != nil {
		m.t.Fatalf("waybilltest: failed to connect to the mesh: %v", err)
	}
	cleanUp(m.t, "close the client", c.Close)
	return c
}

// Attach points an application at the mesh until the test ends. Its settings are then restored, so tests can share an
// application unless they run in parallel.
func (m *Mesh) Attach(a *app.App) {
	m.t.Helper()
	if err := a.Close(m.t.Context()); err != nil { // it may be connected to another mesh
		m.t.Fatalf("waybilltest: failed to close the application: %v", err)
	}
	address, auth, logger := a.Address, a.Auth, a.Logger
	m.t.Cleanup(func() { a.Address, a.Auth, a.Logger = address, auth, logger })
	a.Address, a.Auth, a.Logger = m.NATS, cmp.Or(auth, &natsauth.Options{}), cmp.Or(logger, newLogger(m.t))
	cleanUp(m.t, "close the application", a.Close)
}

// Serve is like Attach, and also runs the application's worker until the test ends. It returns when the worker is ready.
// Handlers that still run at the end are canceled immediately, unless opts include app.DrainTimeout.
func (m *Mesh) Serve(a *app.App, opts ...app.RunOption) {
	m.t.Helper()
	m.Attach(a)
	ready, stopped := make(chan struct{}), make(chan error, 1)
	defaults := []app.RunOption{app.DrainTimeout(0), app.WithoutSignals(), app.OnReady(func() { close(ready) })}
	go func() { stopped <- a.Run(m.t.Context(), append(defaults, opts...)...) }()
	select {
	case <-ready:
		cleanUp(m.t, "stop the worker", func(context.Context) error { return <-stopped })
	case err := <-stopped:
		m.t.Fatalf("waybilltest: failed to start the worker: %v", err)
	}
}

// AwaitDeadLetters waits up to one minute until the mesh has at least n dead letters. It returns all
// of them with their payloads, oldest first.
func (m *Mesh) AwaitDeadLetters(n int) []protocol.DeadLetter {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for {
		letters, err := m.deadLetters(ctx)
		if err == nil && len(letters) >= n {
			return letters
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			m.t.Fatalf("waybilltest: got %d dead letters after %v, want %d (last error: %v)", len(letters), timeout, n, err)
		}
	}
}

func (m *Mesh) deadLetters(ctx context.Context) (letters []protocol.DeadLetter, _ error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.HTTP+"/api/v1/dead-letters/export", http.NoBody)
	if err != nil {
		return nil, err
	}
	request.Close = true // an idle connection would look like a leak to the test
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close() //nolint:errcheck // the body is only read
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the gateway replied with %s", response.Status)
	}
	for lines := json.NewDecoder(response.Body); ; {
		var letter protocol.DeadLetter
		switch err := lines.Decode(&letter); {
		case errors.Is(err, io.EOF):
			return letters, nil
		case err != nil:
			return nil, err
		}
		letters = append(letters, letter)
	}
}

// cleanUp calls stop when the test ends and reports its error.
func cleanUp(t testing.TB, action string, stop func(context.Context) error) {
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if err := stop(ctx); err != nil {
			t.Errorf("waybilltest: failed to %s: %v", action, err)
		}
	})
}

// newLogger returns a logger that writes warnings to the test's output until the test ends.
func newLogger(t testing.TB) *slog.Logger {
	out := &output{w: t.Output()}
	t.Cleanup(out.detach)
	return slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// output protects a test's output, which panics if it is written after the test. NATS can still run
// a connection's callbacks after Close has returned.
type output struct {
	mu sync.Mutex
	w  io.Writer
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.w.Write(p)
}

func (o *output) detach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.w = io.Discard
}
