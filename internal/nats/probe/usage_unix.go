//go:build unix

package probe

import (
	"syscall"
	"time"
)

// processUsage returns the CPU time of this process, and the bytes that it has written to disks.
func processUsage() (cpu time.Duration, written float64) {
	const blockSize = 512
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), blockSize * float64(u.Oublock)
}
