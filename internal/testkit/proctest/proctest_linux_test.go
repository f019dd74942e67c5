package proctest_test

import (
	"context"
	"errors"
	"os/exec"
	"syscall"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/proctest"
)

func TestAwaitStopped_ReturnsOnlyForStoppedProcess(t *testing.T) {
	t.Parallel()
	cmd := exec.Command("cat")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := proctest.AwaitStopped(canceled, cmd.Process.Pid); !errors.Is(err, context.Canceled) {
		t.Errorf("running process: got %v, want %v", err, context.Canceled)
	}
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if err := proctest.AwaitStopped(t.Context(), cmd.Process.Pid); err != nil {
		t.Errorf("stopped process: got %v, want nil", err)
	}
}
