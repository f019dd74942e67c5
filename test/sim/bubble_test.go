//go:build sim

// Package sim runs a whole mesh under fake time, on an in-memory network with injected faults. See
// docs/development/simulation.md.
package sim

import (
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	_ "unsafe" // for go:linkname
)

// This file holds every dependency on private state. It needs -ldflags=-checklinkname=0.

// Both runtime tables are indexed by wait reason and are longer than declared here.
var (
	//go:linkname isIdle runtime.isIdleInSynctest
	isIdle [32]bool
	//go:linkname waitReasons runtime.waitReasonStrings
	waitReasons [32]string
)

// readSlots is a process-wide semaphore. Each bubble needs its own, because fake time stops while a
// goroutine waits on a channel from outside the bubble.
//
//go:linkname readSlots github.com/waybill-mq/waybill/internal/storage/jslog.readSlots
var readSlots chan struct{}

// lastIDTime keeps the times in new message ids from going back. Each bubble resets it, or its ids would be ahead of its clock.
//
//go:linkname lastIDTime uuid.v7lastTimestamp
var lastIDTime uint64

// startWatchdog prints all goroutines and ends the process unless the timer is stopped within ten minutes. These
// are simulated minutes if the caller is in a bubble.
func startWatchdog(what string) *time.Timer {
	return time.AfterFunc(10*time.Minute, func() {
		debug.SetTraceback("all")
		panic(what + " is stuck")
	})
}

// inBubble runs f under fake time. Bubbles cannot run in parallel, because nats.go and nats-server have
// global timers.
func inBubble(t *testing.T, f func(*testing.T)) {
	treatMutexWaitsAsIdle(t)
	runtime.GC() // two collections empty the timer pool of nats.go
	runtime.GC()
	defer startWatchdog(t.Name()).Stop()
	synctest.Test(t, func(t *testing.T) {
		readSlots, lastIDTime = make(chan struct{}, cap(readSlots)), 0
		t.Cleanup(func() { time.Sleep(5 * time.Minute) }) // lets pending timers fire before time stops
		f(t)
	})
}

// treatMutexWaitsAsIdle lets fake time advance while a goroutine waits for a mutex. nats.go holds one during
// a handshake, which takes time on the simulated network.
func treatMutexWaitsAsIdle(t *testing.T) {
	found := 0
	for i, reason := range &waitReasons {
		if strings.Contains(reason, "Mutex.") {
			isIdle[i] = true
			found++
		}
	}
	if found != 3 {
		t.Fatalf("found %d mutex wait reasons in %s, want 3; use the Go version in go.work or adapt this file", found, runtime.Version())
	}
}
