//go:build integration

package polyglot_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/doctest"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// commandTimeout allows for a command that installs packages or compiles the Go SDK.
const commandTimeout = 10 * time.Minute

func TestTutorial_WorksAsWritten(t *testing.T) {
	t.Parallel()
	pages := readTutorials(t, repo.Root())
	// The README's earlier commands run the demo and the tests.
	_, pages["README.md"], _ = bytes.Cut(readFiles(t, repo.Root(), "README.md")["README.md"], []byte("\n## A complete pipeline\n"))
	followPages(t, pages)
}

// readTutorials returns the tutorial of each language in the source tree at root.
func readTutorials(t *testing.T, root string) map[string][]byte {
	t.Helper()
	return readFiles(t, filepath.Join(root, "docs", "tutorial"), "go.md", "python.md", "typescript.md")
}

// followPages saves each page's files and types its commands into one shell. It omits only make build, and the mesh
// listens on free ports.
func followPages(t *testing.T, pages map[string][]byte) {
	t.Helper()
	for name, page := range pages {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			startTerminal(t).follow(stepsOf(string(page)))
		})
	}
}

// terminal is a shell into which a test types commands.
type terminal struct {
	t     *testing.T
	shell *harness.Process
	input io.Writer
}

// follow runs the steps of a tutorial.
func (sh *terminal) follow(steps []doctest.Step) {
	sh.t.Helper()
	if len(steps) < 5 {
		sh.t.Fatalf("got %d commands, want at least 5", len(steps))
	}
	for _, step := range steps {
		if output := sh.run(step); startsMesh(step) {
			sh.run(doctest.Step{Command: "export WAYBILL_NATS=" + regexp.MustCompile(`nats://[\d.:]+`).FindString(output)})
		}
	}
	sh.run(doctest.Step{Command: "wait"}) // the page has stopped every process
}

func startsMesh(step doctest.Step) bool { return strings.HasPrefix(step.Command, "waybill up") }

// stepsOf returns the commands of a page, including one that saves each of its files.
func stepsOf(page string) (steps []doctest.Step) {
	for _, block := range doctest.Blocks(page) {
		switch {
		case block.File != "":
			steps = append(steps, doctest.Step{Command: fmt.Sprintf("mkdir -p %s\ncat >%s <<'EOF'\n%sEOF", filepath.Dir(block.File), block.File, block.Text)})
		case block.Language == "sh":
			for line := range strings.Lines(block.Text) {
				steps = append(steps, doctest.Step{Command: strings.TrimSpace(line)})
			}
		default:
			steps = append(steps, block.Steps()...)
		}
	}
	return slices.DeleteFunc(steps, func(s doctest.Step) bool { return s.Command == "make build" })
}

// startTerminal returns a terminal in a stand-in for a built clone.
func startTerminal(t *testing.T) *terminal {
	t.Helper()
	root := repo.Root()
	clone := newNodeProject(t, ".", nil)
	if err := os.Mkdir(filepath.Join(clone.dir, "bin"), 0o750); err != nil {
		t.Fatal(err)
	}
	links := map[string]string{"bin/waybill": harness.Binary(t), "pkg": root + "/pkg", "sdk/python": root + "/sdk/python"}
	for name, target := range links {
		if err := os.Symlink(target, filepath.Join(clone.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	return clone.openTerminal(t)
}

func (p *nodeProject) openTerminal(t *testing.T) *terminal {
	t.Helper()
	cmd := p.shell("exec bash", append(pythonUserEnv(t), "WAYBILL_LISTEN=127.0.0.1:0", "WAYBILL_HTTP=127.0.0.1:0")...)
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	return &terminal{t: t, shell: harness.Program(t, "bash", cmd), input: input}
}

var exitStatus = regexp.MustCompile(`(?m)^exit status (\d+)\n`)

// run requires a command to succeed and to print the documented output, which it returns.
func (sh *terminal) run(step doctest.Step) string {
	sh.t.Helper()
	start := len(sh.shell.Output())
	output := func() string { return sh.shell.Output()[start:] }
	fmt.Fprintf(sh.input, "{ %s\n} </dev/null; printf '\\nexit status %%d\\n' $?\n", step.Command)
	harness.AwaitWithin(sh.t, commandTimeout, "the end of "+step.Command, func() bool { return exitStatus.MatchString(output()) })
	if strings.HasSuffix(step.Command, "&") {
		harness.Await(sh.t, "the output of "+step.Command, func() bool { return step.Matches(output()) })
	}
	if got := output(); exitStatus.FindStringSubmatch(got)[1] != "0" || !step.Matches(got) {
		sh.t.Fatalf("%s: got\n%s\nwant exit status 0 and\n%s", step.Command, got, step.Output)
	}
	return output()
}
