//go:build integration

package polyglot_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// goGuideBlocks returns the code blocks in a section of the Go SDK's guide. There must be want of them.
func goGuideBlocks(t *testing.T, heading string, want int) (blocks []string) {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/go-sdk.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(guide), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, match := range regexp.MustCompile("(?s)```(?:sh|go)\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) != want {
		t.Fatalf("got %d code blocks in the section %q, want %d", len(blocks), heading, want)
	}
	return blocks
}

// The test follows the guide's quick start, and then adds the guide's test, which uses waybilltest.
func TestGo_QuickStartRunsInNewModule(t *testing.T) {
	t.Parallel()
	quickStart, handlerTest := goGuideBlocks(t, "Quick start", 3), goGuideBlocks(t, "Test with a mesh", 1)
	clone := repo.Root()
	project := t.TempDir()
	shell := func(script string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = project
		cmd.Env = append(cmd.Environ(), "WAYBILL="+clone, "GOWORK=off", "GOSUMDB=off", "GOFLAGS=-buildvcs=false -vet=off")
		return cmd
	}
	harness.WriteFiles(t, project, map[string][]byte{"main.go": []byte(quickStart[1])})
	build, start, _ := strings.Cut(quickStart[2], "\n")
	runToEnd(t, shell(quickStart[0]+build))
	if modules, err := os.ReadFile(filepath.Join(project, "go.mod")); err != nil || strings.Contains(string(modules), "nats-server") {
		t.Errorf("got the error %v and this go.mod, want no dependency on the server:\n%s", err, modules)
	}

	m := harness.Start(t)
	cmd := shell("exec " + start)
	cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
	p := harness.Program(t, "quickstart", cmd)
	p.AwaitOutput(regexp.MustCompile("shipped order 7 on attempt 1 of 5"))
	p.AwaitOutput(regexp.MustCompile("shipped order 8 on attempt 2 of 5"))
	harness.Await(t, "the empty order's dead letter", func() bool { return len(m.DeadLetters("/jobs/shop.ship")) == 1 })
	stopProgram(t, p)
	if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
		t.Errorf("got %v registered workers after the exit, want 0", n)
	}

	harness.WriteFiles(t, project, map[string][]byte{"main_test.go": []byte(handlerTest[0])})
	// Without a program on PATH, waybilltest builds one from the clone.
	runToEnd(t, shell("cp go.mod go.mod.before && go mod tidy && diff go.mod.before go.mod && WAYBILL_PROGRAM= go test"))
}
