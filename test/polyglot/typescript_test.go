//go:build integration

package polyglot_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

const typescriptDriverSource = "testdata/driver.ts"

func typescriptDriver(t *testing.T) *exec.Cmd {
	t.Helper()
	return exec.Command("node", harness.TypeScript(t, typescriptDriverSource))
}

// Building the driver also type-checks the SDK and its unit tests in strict mode.
func TestTypeScript_PassesUnitTests(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob(filepath.Join(filepath.Dir(harness.TypeScript(t, typescriptDriverSource)), "*.test.js"))
	if err != nil || len(files) == 0 {
		t.Fatalf("got the test files %v and the error %v, want some files", files, err)
	}
	node := exec.CommandContext(t.Context(), "node", append([]string{"--test"}, files...)...)
	node.Dir = "../../sdk/typescript"
	if out, err := node.CombinedOutput(); err != nil {
		t.Errorf("node --test: %v\n%s", err, out)
	}
}

func TestTypeScript_StopsWhenCredentialsAreRevoked(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	user := m.AddUser(t, "alice", wire.RoleWorker, wire.Restrictions{})
	l := language{"typescript", typescriptDriver}
	d := l.start(t, m.NATS(), object{"nkey": user.Auth.NKey, "ca": user.Auth.CA})
	d.work("E1", "jobs", nil)
	d.must("publish", object{"to": queue("E1", "jobs"), "data": instruction{Do: "hold", Name: "held"}.String()})
	d.awaitStart("held", 1)
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: user.Name})
	d.awaitHandler("cancelled", "held", 1)
	d.AwaitOutput(regexp.MustCompile("the credentials are no longer valid"))
	if e := d.mustFail(protocol.CodeForbidden, "publish", object{"to": queue("E1", "jobs"), "data": "x"}); !strings.Contains(e.Error, "revoked") {
		t.Errorf("got the error %q, want it to name the revocation", e.Error)
	}
	d.shutDown()
}

// The test runs the README's commands on a copy of the package, so that the checkout stays unchanged.
func TestTypeScript_QuickStartRunsInNewProject(t *testing.T) {
	t.Parallel()
	harness.TypeScript(t, typescriptDriverSource) // installs Node.js and fills npm's cache
	sources := harness.TypeScriptSources(t)
	blocks := regexp.MustCompile("(?s)```(?:sh|ts)\n(.*?)```").FindAllSubmatch(sources["README.md"], -1)
	if len(blocks) != 3 {
		t.Fatalf("got %d code blocks in the README, want 3", len(blocks))
	}
	build, run, _ := strings.Cut(string(blocks[2][1]), "\n")
	clone, project := t.TempDir(), t.TempDir()
	harness.WriteFiles(t, filepath.Join(clone, "sdk", "typescript"), sources)
	harness.WriteFiles(t, project, map[string][]byte{"package.json": []byte("{}"), "quickstart.mts": blocks[1][1]})
	shell := func(script string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = project
		cmd.Env = append(os.Environ(), "WAYBILL="+clone,
			"npm_config_prefer_offline=true", "npm_config_audit=false", "npm_config_fund=false", "npm_config_update_notifier=false")
		return cmd
	}
	if out, err := shell(string(blocks[0][1]) + build).CombinedOutput(); err != nil {
		t.Fatalf("failed to install and compile the quick start: %v\n%s", err, out)
	}

	m := harness.Start(t)
	cmd := shell("exec " + run)
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
	p := harness.Program(t, "quickstart", cmd)
	for _, line := range []string{
		`made a thumbnail of a\.png on attempt 1 of 3`, `made a thumbnail of b\.png on attempt 2 of 3`, `new upload: a\.png`,
		`published gallery spring of ann\n(.*\n)*published gallery summer of ann`, `"published":"now"`,
	} {
		p.AwaitOutput(regexp.MustCompile(line))
	}
	harness.Await(t, "a dead letter", func() bool { return m.Queue("run-1", "thumbnails").Dead == 1 })
	p.Terminate()
	if code := p.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0:\n%s", code, p.Output())
	}
	if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
		t.Errorf("got %v registered workers after the exit, want 0", n)
	}
}
