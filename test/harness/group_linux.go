package harness

import "syscall"

// ownGroup puts a process in its own process group, so that it can be killed together with its
// children. The process is also killed if the test binary dies.
func ownGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
