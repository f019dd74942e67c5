// Package cpulimit limits the CPU time of a process on Linux, as a container's CPU quota does. It stops and continues
// the process with signals, so it needs neither privileges nor control groups.
package cpulimit

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// period is the default period of the kernel's CPU bandwidth control.
	period = 100 * time.Millisecond
	// checksPerPeriod bounds how far a process overruns its quota. The overrun is deducted from later periods.
	checksPerPeriod = 10
)

// Start limits the process pid to the given number of cores, such as 0.2, until it exits or lift is called.
// The caller must call lift, and may do so more than once.
func Start(ctx context.Context, pid int, cores float64) (lift func(), err error) {
	process, err := os.FindProcess(pid)
	if err != nil {
		return nil, err
	}
	if _, err := cpuTime(pid); err != nil {
		return nil, fmt.Errorf("failed to read the CPU clock of process %d, which needs Linux: %w", pid, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { throttle(ctx, process, time.Duration(cores*float64(period))) })
	return func() {
		cancel()
		running.Wait()
	}, nil
}

// throttle lets the process use quota in each period. Its calls fail only after the process has exited.
func throttle(ctx context.Context, process *os.Process, quota time.Duration) {
	defer func() { _ = process.Signal(unix.SIGCONT) }()
	tick := time.NewTicker(period / checksPerPeriod)
	defer tick.Stop()
	used, err := cpuTime(process.Pid)
	allowed, periodEnd, last := used, time.Now(), unix.SIGCONT
	for ; err == nil; used, err = cpuTime(process.Pid) {
		for ; !time.Now().Before(periodEnd); periodEnd = periodEnd.Add(period) {
			allowed = min(allowed, used) + quota
		}
		next := unix.SIGCONT
		if used >= allowed {
			next = unix.SIGSTOP
		}
		if next != last {
			_ = process.Signal(next)
			last = next
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// cpuTime returns the CPU time of all threads of a process. The clock id is that of clock_getcpuclockid(3).
func cpuTime(pid int) (time.Duration, error) {
	const schedulerClock = 2
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t)
	return time.Duration(t.Nano()), err
}
