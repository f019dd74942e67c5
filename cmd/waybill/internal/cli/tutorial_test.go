package cli_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/doctest"
)

const (
	gettingStarted = "../../../../docs/tutorial/getting-started.md"
	secureAMesh    = "../../../../docs/how-to/secure-a-mesh.md"
)

// readOnlyCommand matches commands that are safe to repeat until the mesh has caught up.
var readOnlyCommand = regexp.MustCompile(`^waybill (\w+ ls|\w+ show|message history)\b`)

// TestGettingStarted_CommandsPrintDocumentedOutput runs the console blocks of the tutorial in order.
func TestGettingStarted_CommandsPrintDocumentedOutput(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), pollTimeout)
	defer cancel()
	steps := readTutorial(t, gettingStarted)
	address := startTutorialMesh(t, t.TempDir(), steps[0])
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()

	var lastID string // replaces the page's example id in commands
	for _, step := range steps[1:] {
		for {
			cmd := exec.CommandContext(ctx, "sh", "-c", "exec "+doctest.MessageID.ReplaceAllString(step.Command, lastID))
			cmd.Env = append(os.Environ(), "WAYBILL_NATS="+address, "GORACE=atexit_sleep_ms=0")
			out, err := cmd.CombinedOutput()
			if id := doctest.MessageID.Find(out); id != nil {
				lastID = string(id)
			}
			if err == nil && step.Matches(string(out)) {
				break
			}
			if deadline, _ := ctx.Deadline(); !readOnlyCommand.MatchString(step.Command) || time.Until(deadline) < pollTimeout/2 {
				t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.Command, err, out, step.Output)
			}
			<-tick.C
		}
	}
}

// TestSecureAMesh_CommandsPrintDocumentedOutput runs the console blocks of the guide in order. One directory stands for
// both of the guide's hosts. The first command is waybill init, and the second starts the mesh.
func TestSecureAMesh_CommandsPrintDocumentedOutput(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), pollTimeout)
	defer cancel()
	dir, steps := t.TempDir(), readTutorial(t, secureAMesh)
	exports := []string{"export GORACE=atexit_sleep_ms=0", "unset WAYBILL_NATS"}
	run := func(step doctest.Step) {
		cmd := exec.CommandContext(ctx, "sh", "-c", strings.Join(exports, "\n")+"\nexec "+step.Command)
		cmd.Dir = dir
		// Only a command that is documented to print FORBIDDEN may fail.
		out, err := cmd.CombinedOutput()
		if (err != nil) != strings.Contains(step.Output, "FORBIDDEN") || !step.Matches(string(out)) {
			t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.Command, err, out, step.Output)
		}
	}
	run(steps[0])
	address := startTutorialMesh(t, dir, steps[1])
	run(doctest.Step{Command: "cp mesh/ca.pem ."}) // in place of scp
	for _, step := range steps[2:] {
		if strings.HasPrefix(step.Command, "export ") {
			exports = append(exports, strings.ReplaceAll(step.Command, "tls://mq.example.com:4222", address))
		} else {
			run(step)
		}
	}
}

func readTutorial(t *testing.T, path string) (steps []doctest.Step) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range doctest.Blocks(string(page)) {
		steps = append(steps, block.Steps()...)
	}
	if len(steps) < 5 {
		t.Fatalf("found %d commands in %s, want at least 5", len(steps), path)
	}
	return steps
}

// startTutorialMesh runs the tutorial's waybill up command in dir, on free ports, and returns the NATS URL.
func startTutorialMesh(t *testing.T, dir string, step doctest.Step) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "exec "+step.Command+" --listen 127.0.0.1:0 --http 127.0.0.1:0")
	cmd.Dir, cmd.Stderr = dir, t.Output()
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills the process
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil || !step.Matches(line) {
		t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.Command, err, line, step.Output)
	}
	return regexp.MustCompile(`(nats|tls)://[0-9.:]+`).FindString(line)
}
