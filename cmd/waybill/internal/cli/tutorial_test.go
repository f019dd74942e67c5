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
)

const (
	gettingStarted = "../../../../docs/tutorial/getting-started.md"
	secureAMesh    = "../../../../docs/how-to/secure-a-mesh.md"
)

var (
	messageID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	// variableText matches output that differs between runs: ids, ports and durations.
	variableText = regexp.MustCompile(messageID.String() + `|(127\.0\.0\.1|mq\.example\.com):\d+|\b[\d.m]+(µs|ms|s)\b`)
	// readOnlyCommand matches commands that are safe to repeat until the mesh has caught up.
	readOnlyCommand = regexp.MustCompile(`^waybill (\w+ ls|dlq show|message history)\b`)
)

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
			cmd := exec.CommandContext(ctx, "sh", "-c", "exec "+messageID.ReplaceAllString(step.command, lastID))
			cmd.Env = append(os.Environ(), "WAYBILL_NATS="+address, "GORACE=atexit_sleep_ms=0")
			out, err := cmd.CombinedOutput()
			if id := messageID.Find(out); id != nil {
				lastID = string(id)
			}
			if err == nil && step.matches(string(out)) {
				break
			}
			if deadline, _ := ctx.Deadline(); !readOnlyCommand.MatchString(step.command) || time.Until(deadline) < pollTimeout/2 {
				t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.command, err, out, step.output)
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
	run := func(step tutorialStep) {
		cmd := exec.CommandContext(ctx, "sh", "-c", strings.Join(exports, "\n")+"\nexec "+step.command)
		cmd.Dir = dir
		// Only a command that is documented to print FORBIDDEN may fail.
		out, err := cmd.CombinedOutput()
		if (err != nil) != strings.Contains(step.output, "FORBIDDEN") || !step.matches(string(out)) {
			t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.command, err, out, step.output)
		}
	}
	run(steps[0])
	address := startTutorialMesh(t, dir, steps[1])
	run(tutorialStep{command: "cp mesh/ca.pem ."}) // in place of scp
	for _, step := range steps[2:] {
		if strings.HasPrefix(step.command, "export ") {
			exports = append(exports, strings.ReplaceAll(step.command, "tls://mq.example.com:4222", address))
		} else {
			run(step)
		}
	}
}

// tutorialStep is a command and an excerpt of its output.
type tutorialStep struct{ command, output string }

// matches reports whether output contains the documented lines in order. In those lines, "…" matches any text.
func (s tutorialStep) matches(output string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(s.output) {
		pattern.WriteString("^" + strings.ReplaceAll(regexp.QuoteMeta(normalize(line)), "…", ".*") + "$(?s:.*)")
	}
	var got strings.Builder
	for line := range strings.Lines(output) {
		got.WriteString(normalize(line) + "\n")
	}
	return regexp.MustCompile("(?m)" + pattern.String()).MatchString(got.String())
}

// normalize masks the variable parts of a line and collapses its white space.
func normalize(line string) string {
	return strings.Join(strings.Fields(variableText.ReplaceAllString(line, "_")), " ")
}

func readTutorial(t *testing.T, path string) (steps []tutorialStep) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```console(\n.*?)```").FindAllStringSubmatch(string(page), -1) {
		for _, text := range strings.Split(block[1], "\n$ ")[1:] {
			command, output, _ := strings.Cut(text, "\n")
			steps = append(steps, tutorialStep{command, output})
		}
	}
	if len(steps) < 5 {
		t.Fatalf("found %d commands in %s, want at least 5", len(steps), path)
	}
	return steps
}

// startTutorialMesh runs the tutorial's waybill up command in dir, on free ports, and returns the NATS URL.
func startTutorialMesh(t *testing.T, dir string, step tutorialStep) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "exec "+step.command+" --listen 127.0.0.1:0 --http 127.0.0.1:0")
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
	if err != nil || !step.matches(line) {
		t.Fatalf("%s: error %v, output:\n%s\nwant:\n%s", step.command, err, line, step.output)
	}
	return regexp.MustCompile(`(nats|tls)://[0-9.:]+`).FindString(line)
}
