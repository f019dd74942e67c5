package waybilltest

import "syscall"

// processAttributes makes the kernel kill the mesh if the test process ends without its cleanups, as after a panic.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
