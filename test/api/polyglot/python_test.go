//go:build integration

package polyglot_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/test/harness/secured"
	"github.com/waybill-mq/waybill/tools/toolcache"
)

func pythonDriver(t *testing.T) *exec.Cmd {
	t.Helper()
	return harness.PythonSDK(t, "testdata/driver.py")
}

// pythonSyncDriver is like pythonDriver, but uses the blocking client and def handlers.
func pythonSyncDriver(t *testing.T) *exec.Cmd {
	t.Helper()
	return harness.PythonSDK(t, "testdata/driver.py", "sync")
}

// runToEnd runs a command and fails the test unless it succeeds.
func runToEnd(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if code := harness.Program(t, filepath.Base(cmd.Path), cmd).Exit(2 * harness.Timeout); code != 0 {
		t.Fatalf("%v: got exit code %d, want 0", cmd.Args, code)
	}
}

// pythonQuickStart returns the README's program, and the commands that install it, start its worker and run it.
func pythonQuickStart(t *testing.T) (program string, commands [3]string) {
	t.Helper()
	readme, err := os.ReadFile(repo.Path("sdk/python/README.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```(?:sh|python)\n(.*?)```").FindAllStringSubmatch(string(readme), -1)
	if len(blocks) != 4 {
		t.Fatalf("got %d code blocks in the README, want 4", len(blocks))
	}
	return blocks[1][1], [3]string{blocks[0][1], blocks[2][1], blocks[3][1]}
}

func TestPython_PassesUnitTests(t *testing.T) {
	t.Parallel()
	args := []string{"-m", "unittest", "discover", repo.Path("sdk/python/tests")}
	t.Run("oldest", func(t *testing.T) {
		t.Parallel()
		runToEnd(t, harness.PythonSDK(t, args...))
	})
	t.Run("latest", func(t *testing.T) {
		t.Parallel()
		runToEnd(t, harness.LatestPythonSDK(t, args...))
	})
}

// A handler that is not a coroutine function must not fail after it has run, which would run it again.
func TestPython_RunsEveryFormOfHandlerOnce(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	cmd := harness.PythonSDK(t, "testdata/python_handlers.py")
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
	runToEnd(t, cmd)
	for _, route := range []string{"plain", "partial", "lambda", "object"} {
		awaitCounters(t, m, "forms", route, map[string]uint64{"acknowledged": 1, "failed": 0})
	}
}

// The handler blocks its thread, which for an async handler is that of the application's event loop.
func TestPython_BlockedHandlerKeepsDelivery(t *testing.T) {
	t.Parallel()
	for _, l := range []language{{"async", pythonDriver}, {"def", pythonSyncDriver}} {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			m := harness.Start(t)
			d := l.start(t, m.URL, nil)
			d.work("E1", "jobs", nil)
			publish(t, m.Connect(), client.Queue("E1", "jobs"), instruction{Do: "block", Name: "blocking"})
			d.awaitStart("blocking", 1)

			nc, err := nats.Connect(m.URL)
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			keepalives := make(chan *nats.Msg, 64)
			if _, err := nc.ChanSubscribe(clientwire.SubjectKeepalive+">", keepalives); err != nil {
				t.Fatal(err)
			}
			for seen := 0; seen < 2; {
				var keepalive clientwire.Keepalive
				decode(t, harness.Receive(t, "a keepalive", keepalives).Data, &keepalive)
				seen += min(keepalive.InFlight, 1)
			}
			if l.name == "async" {
				d.AwaitOutput(regexp.MustCompile("the event loop is blocked"))
			}

			d.release("blocking")
			awaitCounters(t, m, "E1", "jobs", map[string]uint64{"acknowledged": 1, "failed": 0, "worker_lost": 0})
			d.checkStarts("blocking", 1)
		})
	}
}

func TestPython_RevokedKeyEndsClient(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	user := m.AddUser(t, "alice", wire.RoleWorker, wire.Restrictions{})
	d := (&language{"python", pythonDriver}).start(t, m.NATS(), object{"nkey": user.Auth.NKey, "ca": user.Auth.CA})
	d.work("E1", "jobs", nil)
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: user.Name})
	d.AwaitOutput(regexp.MustCompile("not reconnecting"))
	if e := d.mustFail(protocol.CodeForbidden, "publish", object{"to": queue("E1", "jobs"), "data": "x"}); !strings.Contains(e.Error, "revoked") {
		t.Errorf("got the error %q, want one that reports the revoked key", e.Error)
	}
	d.shutDown()
}

// pythonUserEnv returns the variables of a shell whose python3 is the latest release, and whose pip installs the SDK's
// dependencies from a cache directory.
func pythonUserEnv(t *testing.T) []string {
	t.Helper()
	packages := slices.Concat(harness.PythonSDKDependencies, []string{"flit_core==4.2.0"})
	python := harness.PythonOfVersion(t, harness.LatestPython)
	download := exec.CommandContext(t.Context(), python, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check")
	dir, err := toolcache.Install("wheels"+harness.LatestPython, packages, func(dir string) error {
		download.Args = slices.Concat(download.Args, []string{"--wheel-dir", dir}, packages)
		if out, err := download.CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("failed to download %s: %v", strings.Join(packages, ", "), err)
	}
	return []string{"PATH=" + filepath.Dir(python) + ":" + os.Getenv("PATH"), "PIP_NO_INDEX=1", "PIP_FIND_LINKS=" + dir, "PIP_COMPILE=0"}
}

func TestPython_QuickStartRunsInNewEnvironment(t *testing.T) {
	t.Parallel()
	program, commands := pythonQuickStart(t)
	install, start, enqueue := commands[0], commands[1], commands[2]
	clone := repo.Root()
	project, env := t.TempDir(), pythonUserEnv(t)
	if err := os.WriteFile(filepath.Join(project, "quickstart.py"), []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	shell := func(script string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = project
		cmd.Env = append(slices.Concat(os.Environ(), env), "WAYBILL="+clone, "PYTHONUNBUFFERED=1")
		return cmd
	}
	runToEnd(t, shell(install))

	m := harness.Start(t)
	cmd := shell("exec " + start)
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
	p := harness.Program(t, "worker", cmd)
	cmd = shell("exec " + enqueue)
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
	producer := harness.Program(t, "quickstart", cmd)
	producer.AwaitOutput(regexp.MustCompile(`(?s)64px-a\.png.*dead-lettered \(rejected\): not a picture`))
	if code := producer.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d from the producer, want 0", code)
	}
	p.Terminate()
	if code := p.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
		t.Errorf("got %v registered workers after the exit, want 0", n)
	}
}
