//go:build unix

package cli

import (
	"context"
	"os"
	"os/exec"
	"syscall"
)

const (
	// supervisorScript reads a process group id and kills that group at end of input.
	supervisorScript = `read -r group || exit; read -r _; kill -s KILL -- "-$group"`
	// supervisedPrefix makes a shell report its process group before it runs its
	// command, so that the command never runs unsupervised.
	supervisedPrefix = `echo $$ >&3; exec 3>&-; `
)

// supervisedShell returns a command that runs script in its own process group. If
// this process dies before it calls release, a supervisor process kills the group.
// Canceling ctx sends SIGTERM to the group, and release then kills what remains of it.
//
// The supervisor waits on a pipe, which the kernel closes even after SIGKILL.
// Pdeathsig is not an alternative: macOS lacks it, and it misses grandchildren.
func supervisedShell(ctx context.Context, script string) (cmd *exec.Cmd, release func(), err error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	supervisor := exec.CommandContext(context.WithoutCancel(ctx), "sh", "-c", supervisorScript)
	supervisor.Stdin = reader
	supervisor.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // survives signals to the worker's group
	err = supervisor.Start()
	_ = reader.Close()
	if err != nil {
		_ = writer.Close()
		return nil, nil, err
	}
	cmd = exec.CommandContext(ctx, "sh", "-c", supervisedPrefix+script) //nolint:gosec // the operator's own command
	cmd.ExtraFiles = []*os.File{writer}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// Signal the whole process group, so that the command's children exit too.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd, func() {
		if ctx.Err() != nil && cmd.Process != nil {
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails harmlessly if the group has exited
		}
		_ = supervisor.Process.Kill()
		_ = supervisor.Wait() // the error only reports the kill above
		_ = writer.Close()
	}, nil
}
