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
	Written uint64        `json:"disk_bytes"` // bytes written to disk, in whole pages
	PeakRSS uint64        `json:"peak_rss_kib"`
	Heap    uint64        `json:"heap_bytes"` // current size of the heap objects, including garbage
	// The remaining fields are current values, which costs omit.
	SmallHeap  uint64 `json:"small_heap_bytes,omitempty"` // the part of Heap in objects of up to 18 KiB
	RSS        uint64 `json:"rss_kib,omitempty"`
	Goroutines int    `json:"goroutines,omitempty"`
}

// blockSize is the unit in bytes in which getrusage counts disk writes on Linux.
const blockSize = 512

func processUsage() usage {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	u := usage{Mallocs: m.Mallocs, Bytes: m.TotalAlloc, Heap: m.HeapAlloc, Goroutines: runtime.NumGoroutine()}
	for _, class := range &m.BySize {
		u.SmallHeap += uint64(class.Size) * (class.Mallocs - class.Frees)
	}
	// The peak RSS from getrusage would be inherited from the parent process.
	if _, err := fmt.Sscan(field("/proc/self/status", "VmHWM"), &u.PeakRSS); err != nil {
		u.PeakRSS = m.Sys >> 10
	}
	if _, err := fmt.Sscan(field("/proc/self/status", "VmRSS"), &u.RSS); err != nil {
		u.RSS = (m.Sys - m.HeapReleased) >> 10
	}
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err == nil {
		u.CPU = time.Duration(r.Utime.Nano() + r.Stime.Nano())
		u.Written = uint64(r.Oublock) * blockSize
	}
	return u
}

func (u usage) since(before usage) usage {
	return usage{CPU: u.CPU - before.CPU, Mallocs: u.Mallocs - before.Mallocs, Bytes: u.Bytes - before.Bytes, Written: u.Written - before.Written, PeakRSS: u.PeakRSS, Heap: u.Heap}
}

// plus returns the combined usage of two processes. Its PeakRSS is that of the larger one.
func (u usage) plus(other usage) usage {
	return usage{
		CPU: u.CPU + other.CPU, Mallocs: u.Mallocs + other.Mallocs, Bytes: u.Bytes + other.Bytes, Written: u.Written + other.Written,
		PeakRSS: max(u.PeakRSS, other.PeakRSS), Heap: u.Heap + other.Heap,
		SmallHeap: u.SmallHeap + other.SmallHeap, RSS: u.RSS + other.RSS, Goroutines: u.Goroutines + other.Goroutines,
	}
}
