//go:build integration

package single_test

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// processTree is a shell command with descendants that ignore SIGTERM. They all
// hold a named pipe open, so end of file on the pipe shows that all have exited.
type processTree struct {
	command string
	pipe    int
}

func newProcessTree(t *testing.T) processTree {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	pipe, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(pipe) })
	return processTree{command: "trap '' TERM INT; exec >'" + path + "'; (sleep 600 & echo; wait) & wait", pipe: pipe}
}

func (p processTree) awaitStart(t *testing.T) {
	t.Helper()
	harness.Await(t, "the command to start", func() bool { return p.reads(1) })
}

func (p processTree) awaitExit(t *testing.T) {
	t.Helper()
	harness.Await(t, "the command and its descendants to exit", func() bool { return p.reads(0) })
}

// reads reports whether a non-blocking read of one byte returns want bytes.
func (p processTree) reads(want int) bool {
	n, err := syscall.Read(p.pipe, make([]byte, 1))
	return err == nil && n == want
}

func TestExec_DescendantsDieWithKilledWorker(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	tree := newProcessTree(t)
	p := m.Spawn("work", "e", "r", "--exec", tree.command)
	publish(t, m.Connect(), "e", "r", nil)
	tree.awaitStart(t)
	p.Kill()
	tree.awaitExit(t)
}
