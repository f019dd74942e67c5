//go:build integration

package skew_test

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/test/harness"
)

// savedMesh is a secured single node whose data, configuration and keys are in one directory. It changes no environment
// variable of the test, so several can run at once.
type savedMesh struct {
	t       *testing.T
	program string
	dir     string
	clock   *harness.Clock // applies to a program of harness.WithSettableClock

	url     string
	gateway string // the URL of the HTTP API
	process *harness.Process
}

func newSavedMesh(t *testing.T, b *harness.Build, dir string) *savedMesh {
	t.Helper()
	return &savedMesh{t: t, program: b.Binary(t), dir: dir, clock: harness.NewClock(t)}
}

// key returns the key file of a user.
func (m *savedMesh) key(user string) string { return filepath.Join(m.dir, user+".nk") }

// command returns a command of the CLI, which runs as user in the mesh's directory. line is split at spaces.
func (m *savedMesh) command(user, line string, args ...string) *exec.Cmd {
	cmd := exec.Command(m.program, append(strings.Fields(line), args...)...)
	cmd.Dir, cmd.Env = m.dir, append(os.Environ(), harness.ClockVariable+"="+m.clock.File)
	if m.url != "" {
		cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.url, "NATS_NKEY="+m.key(user))
	}
	return cmd
}

// do runs a command as the administrator, and returns its standard output. It fails the test if the command fails.
func (m *savedMesh) do(line string, args ...string) string {
	m.t.Helper()
	var stdout strings.Builder
	p := harness.ProgramWithStdout(m.t, line, m.command("admin", line, args...), &stdout)
	if code := p.Exit(harness.Timeout); code != 0 {
		m.t.Fatalf("%s %q: got exit code %d, want 0", line, args, code)
	}
	return stdout.String()
}

// refusal runs a command as user, and returns its output. It fails the test if the command succeeds.
func (m *savedMesh) refusal(user, line string) string {
	m.t.Helper()
	p := harness.Program(m.t, line, m.command(user, line))
	if p.Exit(harness.Timeout) == 0 {
		m.t.Errorf("%s as %s: got exit code 0, want a failure", line, user)
	}
	return p.Output()
}

// output runs a program, and returns its standard output. It fails the test if the program fails.
func (m *savedMesh) output(cmd *exec.Cmd) string {
	m.t.Helper()
	cmd.Stderr = m.t.Output()
	output, err := cmd.Output()
	must(m.t, err)
	return string(output)
}

// read decodes the JSON output of a command.
func (m *savedMesh) read(line string, into any) {
	m.t.Helper()
	must(m.t, json.Unmarshal([]byte(m.do(line, "--json")), into))
}

func (m *savedMesh) start(args ...string) {
	m.t.Helper()
	m.url = ""
	m.process = harness.Program(m.t, "waybill up", m.command("", "up --data data --config waybill.yaml --listen 127.0.0.1:0 --http 127.0.0.1:0", args...))
	m.url = m.process.AwaitOutput(regexp.MustCompile(`nats://127\.0\.0\.1:\d+`))[0]
	m.gateway = m.process.AwaitOutput(regexp.MustCompile(`http://127\.0\.0\.1:\d+`))[0]
	m.do("mesh ready --wait", harness.Timeout.String())
}

func (m *savedMesh) level() format.Level {
	m.t.Helper()
	var status wire.UpgradeStatus
	m.read("mesh upgrade status", &status)
	return format.Level(status.Level)
}

// observers returns the observers of a topic by the names of their queues.
func (m *savedMesh) observers(topic string) map[string]wire.ObserverInfo {
	m.t.Helper()
	var all []wire.ObserverInfo
	m.read("observer ls", &all)
	byQueue := make(map[string]wire.ObserverInfo)
	for _, o := range all {
		if strings.HasPrefix(o.Queue, topic+"::") {
			byQueue[o.Queue] = o
		}
	}
	return byQueue
}

// observerStates returns the state of each observer of the topic "orders" by the name of its queue.
func (m *savedMesh) observerStates() map[string]wire.ObserverState {
	m.t.Helper()
	states := make(map[string]wire.ObserverState)
	for queue, o := range m.observers("orders") {
		states[queue] = o.State
	}
	return states
}

// schedules returns the schedules by name.
func (m *savedMesh) schedules() map[string]wire.Schedule {
	m.t.Helper()
	var all struct {
		Schedules []wire.Schedule `json:"schedules"`
	}
	m.read("schedule ls", &all)
	byName := make(map[string]wire.Schedule)
	for _, s := range all.Schedules {
		byName[s.Name] = s
	}
	return byName
}

// scheduledID returns the id of the run that a tick starts. prefix is the application and the name of the schedule.
func scheduledID(prefix string, tick time.Time) string {
	return prefix + tick.Format("-20060102T150405Z")
}

// bearer returns the header with a user's HTTP token.
func (m *savedMesh) bearer(user string) http.Header {
	m.t.Helper()
	token, err := os.ReadFile(filepath.Join(m.dir, user+".token"))
	must(m.t, err)
	return http.Header{"Authorization": {"Bearer " + strings.TrimSpace(string(token))}}
}

// request sends a request to the gateway, and returns the response's header and body. It fails the test unless the response
// has the given status.
func (m *savedMesh) request(method, path string, header http.Header, status int) (http.Header, []byte) {
	m.t.Helper()
	request, err := http.NewRequestWithContext(m.t.Context(), method, m.gateway+path, http.NoBody)
	must(m.t, err)
	request.Header, request.Close = header, true // an idle connection would be reported as a goroutine leak
	response, err := http.DefaultClient.Do(request)
	must(m.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	must(m.t, err)
	if response.StatusCode != status {
		m.t.Errorf("%s %s: got the status %d and %.200q, want %d", method, path, response.StatusCode, body, status)
	}
	return response.Header, body
}

func (m *savedMesh) expectEqual(what string, got, want any) {
	m.t.Helper()
	if !reflect.DeepEqual(got, want) {
		m.t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}
