//go:build integration

package skew_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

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
	m.do("mesh ready --wait", harness.Timeout.String())
}

func (m *savedMesh) level() format.Level {
	m.t.Helper()
	var status wire.UpgradeStatus
	m.read("mesh upgrade status", &status)
	return format.Level(status.Level)
}

// observerStates returns the state of each observer by the name of its queue.
func (m *savedMesh) observerStates() map[string]wire.ObserverState {
	m.t.Helper()
	var observers []wire.ObserverInfo
	m.read("observer ls", &observers)
	states := make(map[string]wire.ObserverState)
	for _, o := range observers {
		states[o.Queue] = o.State
	}
	return states
}
