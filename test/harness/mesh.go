package harness

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

// Mesh is `waybill up` running as a child process.
type Mesh struct {
	Data string // the data directory
	URL  string // the NATS URL; unchanged by restarts
	HTTP string // the gateway URL; unchanged by restarts

	t             testing.TB
	args, env     []string
	process       *Process
	nc            *nats.Conn
	admin         *nats.Conn
	logins        Logins
	instanceCount func(service string) int // nil means one instance of each service
}

// Logins holds the key files and CA file with which the harness uses a secured cluster.
type Logins struct {
	Service natsauth.Options // for the harness's own requests
	Admin   natsauth.Options // for Mesh.Run
	Worker  natsauth.Options // for the clients of StartMixedWorkload
}

// LoginFlags returns the CLI flags that select the key file and CA file of auth, if it has a key file.
func LoginFlags(auth natsauth.Options) []string {
	if auth.NKey == "" {
		return nil
	}
	return []string{"--nkey", auth.NKey, "--tlsca", auth.CA}
}

var (
	natsURL = regexp.MustCompile(`nats://127\.0\.0\.1:\d+`)
	httpURL = regexp.MustCompile(`http://127\.0\.0\.1:\d+`)
)

// Start runs `waybill up` with the extra args, a new data directory and free ports, and waits until
// it is ready. The mesh stops when the test ends.
func Start(t testing.TB, args ...string) *Mesh {
	t.Helper()
	return StartOn(t, filepath.Join(t.TempDir(), "data"), args...)
}

// StartOn is like Start but uses the given data directory.
func StartOn(t testing.TB, data string, args ...string) *Mesh {
	t.Helper()
	return startMesh(t, data, nil, args)
}

// StartWithEnv is like Start but adds NAME=VALUE pairs to the environment of `waybill up`.
func StartWithEnv(t testing.TB, env []string, args ...string) *Mesh {
	t.Helper()
	return startMesh(t, filepath.Join(t.TempDir(), "data"), env, args)
}

func startMesh(t testing.TB, data string, env, args []string) *Mesh {
	t.Helper()
	m := &Mesh{Data: data, t: t, args: args, env: env}
	m.start(porttest.Address(t), porttest.Address(t))
	m.connect()
	return m
}

// logStateOnFailure logs the mesh's queues and brokers if the test has failed.
func (m *Mesh) logStateOnFailure() {
	if !m.t.Failed() || m.URL == "" || m.process.Ended() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, what := range []string{"queue", "broker"} {
		cmd := exec.CommandContext(ctx, Binary(m.t), what, "ls", "--json")
		cmd.Env = environment("WAYBILL_NATS=" + m.URL)
		output, err := cmd.CombinedOutput()
		output = bytes.Join(bytes.Fields(output), []byte(" ")) // thousands of lines would bury the failure
		m.t.Logf("final output of %s ls (%v):\n%s", what, err, output[:min(len(output), keepOutput)])
	}
}

// Up runs `waybill up` with a data directory and free ports, without waiting for readiness. Use it
// to test startup failures.
func Up(t testing.TB, data string, args ...string) *Process {
	t.Helper()
	return Current.Up(t, data, args...)
}

// Up is like the function Up for the program of b.
func (b *Build) Up(t testing.TB, data string, args ...string) *Process {
	t.Helper()
	return b.up(t, data, "127.0.0.1:0", "127.0.0.1:0", args)
}

func (b *Build) up(t testing.TB, data, listen, web string, args []string, env ...string) *Process {
	t.Helper()
	cmd := exec.Command(b.Binary(t), slices.Concat([]string{"up", "--data", data, "--listen", listen, "--http", web}, args)...)
	_, err := os.Stat(filepath.Join(data, "jetstream"))
	cmd.Env = environment(withRouterShards(env, err == nil)...)
	return spawn(t, "waybill up", cmd, nil)
}

func (m *Mesh) start(listen, web string) {
	m.t.Helper()
	m.process = Current.up(m.t, m.Data, listen, web, m.args, m.env...)
	m.t.Cleanup(m.logStateOnFailure)
	m.URL = m.process.AwaitOutput(natsURL)[0]
	m.HTTP = m.process.AwaitOutput(httpURL)[0]
	Await(m.t, "the mesh is ready", func() bool {
		if m.process.Ended() {
			m.t.Fatalf("waybill up exited (%v):\n%s", m.process.cmd.ProcessState, m.process.Output())
		}
		return m.Ready()
	})
}

// BrokerOutage is part of the readiness warning about an unavailable active broker.
const BrokerOutage = " is active and unavailable"

// Ready reports whether /readyz returns 200 and warns of no unavailable active broker or degraded service.
func (m *Mesh) Ready() bool {
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.HTTP+"/readyz", http.NoBody)
	if err != nil {
		m.t.Fatal(err)
	}
	reply, err := httpClient.Do(request)
	if err != nil {
		return false
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	return err == nil && reply.StatusCode == http.StatusOK && !strings.Contains(string(text), BrokerOutage) && !strings.Contains(string(text), "- degraded: ")
}

// httpClient disables keep-alives, because idle connections would be reported as goroutine leaks.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// Kill kills the mesh's process with SIGKILL.
func (m *Mesh) Kill() { m.process.Kill() }

// Terminate sends SIGTERM and does not wait.
func (m *Mesh) Terminate() { m.process.Terminate() }

// Exit waits up to within for the mesh to exit and returns its exit code.
func (m *Mesh) Exit(within time.Duration) int {
	m.t.Helper()
	return m.process.Exit(within)
}

// Process returns the mesh's current process.
func (m *Mesh) Process() *Process { return m.process }

// Restart waits for the mesh to exit, starts it on the same data directory and ports, and waits
// until it is ready.
func (m *Mesh) Restart() {
	m.t.Helper()
	m.Exit(Timeout)
	m.start(strings.TrimPrefix(m.URL, "nats://"), strings.TrimPrefix(m.HTTP, "http://"))
}

// StartAndKill waits for the mesh to exit, starts it again, and kills it after the given time,
// whether or not it is ready.
func (m *Mesh) StartAndKill(after time.Duration) {
	m.t.Helper()
	m.Exit(Timeout)
	m.process = Current.up(m.t, m.Data, strings.TrimPrefix(m.URL, "nats://"), strings.TrimPrefix(m.HTTP, "http://"), m.args, m.env...)
	Wait(m.t, after)
	m.process.Kill()
}

// RestartWith is like Restart but replaces the extra arguments.
func (m *Mesh) RestartWith(args ...string) {
	m.t.Helper()
	m.args = args
	m.Restart()
}

// connect opens the admin connection, which reconnects across restarts.
func (m *Mesh) connect() {
	m.t.Helper()
	var err error
	if strings.Contains(m.URL, ",") { // on a cluster, the connection must leave a hung or isolated node
		m.nc, err = mesh.Connect(m.t.Context(), mesh.ConnectOptions{URL: m.URL, Auth: m.logins.Service, Name: "operator", NoBuffer: true, Timeout: Timeout})
	} else {
		m.nc, err = nats.Connect(m.URL, nats.Name("operator"), nats.Timeout(Timeout), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond),
			nats.ReconnectJitter(0, 0), nats.ReconnectBufSize(-1))
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(m.nc.Close)
	m.admin = m.nc
}

// Connect returns a client that logs to the test's output and is closed when the test ends.
func (m *Mesh) Connect(opts ...client.Option) *client.Client {
	m.t.Helper()
	return Connect(m.t, m.URL, opts...)
}

// Connect returns a client connected to url, which may be a Proxy. The client is closed without
// draining when the test ends.
func Connect(t testing.TB, url string, opts ...client.Option) *client.Client {
	t.Helper()
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	c, err := client.Connect(t.Context(), url, append([]client.Option{client.Logger(log), client.DrainTimeout(0)}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		c.Close(ctx)
	})
	return c
}

// CommandResult is the output and exit code of a CLI command.
type CommandResult struct {
	Stdout, Stderr string
	Code           int
}

// Run runs a CLI command against the mesh.
func (m *Mesh) Run(args ...string) CommandResult {
	m.t.Helper()
	return Current.Run(m.t, m.URL, append(LoginFlags(m.logins.Admin), args...)...)
}

// Run runs a command of b's CLI against the mesh at url.
func (b *Build) Run(t testing.TB, url string, args ...string) CommandResult {
	t.Helper()
	path := b.Binary(t)
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env = environment("WAYBILL_NATS=" + url)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if _, ended := errors.AsType[*exec.ExitError](err); err != nil && !ended {
		t.Fatalf("waybill %v: %v", args, err)
	}
	return CommandResult{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// For returns a copy of m that reports failures to the subtest t.
func (m *Mesh) For(t testing.TB) *Mesh {
	other := *m
	other.t = t
	return &other
}

// Spawn starts a CLI command that runs until the test ends.
func (m *Mesh) Spawn(args ...string) *Process {
	m.t.Helper()
	return Current.Spawn(m.t, m.URL, args...)
}

// Spawn starts a command of b's CLI against the mesh at url. It runs until the test ends.
func (b *Build) Spawn(t testing.TB, url string, args ...string) *Process {
	t.Helper()
	cmd := exec.Command(b.Binary(t), args...)
	cmd.Env = environment("WAYBILL_NATS=" + url)
	return spawn(t, "waybill "+args[0], cmd, nil)
}
