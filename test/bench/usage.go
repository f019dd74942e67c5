package main

import (
	"fmt"
	"runtime"
	"syscall"
	"time"
)

// usage is the resource usage of a process since it started.
type usage struct {
	CPU     time.Duration `json:"cpu_ns"`
	Mallocs uint64        `json:"mallocs"`
	Bytes   uint64        `json:"bytes"`
	PeakRSS uint64        `json:"peak_rss_kib"`
}

func processUsage() usage {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	u := usage{Mallocs: m.Mallocs, Bytes: m.TotalAlloc}
	// The peak RSS from getrusage would be inherited from the parent process.
	if _, err := fmt.Sscan(field("/proc/self/status", "VmHWM"), &u.PeakRSS); err != nil {
		u.PeakRSS = m.Sys >> 10
	}
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err == nil {
		u.CPU = time.Duration(r.Utime.Nano() + r.Stime.Nano())
	}
	return u
}

func (u usage) since(before usage) usage {
	return usage{CPU: u.CPU - before.CPU, Mallocs: u.Mallocs - before.Mallocs, Bytes: u.Bytes - before.Bytes, PeakRSS: u.PeakRSS}
}
