package harness

import (
	"testing"
	"time"
)

const (
	minPollInterval = 10 * time.Millisecond  // for cheap conditions
	maxPollInterval = 100 * time.Millisecond // for expensive conditions
)

// Await polls until cond returns true. It fails the test after Timeout.
func Await(t testing.TB, what string, cond func() bool) {
	t.Helper()
	AwaitWithin(t, Timeout, what, cond)
}

// AwaitWithin is like Await with a custom timeout.
func AwaitWithin(t testing.TB, within time.Duration, what string, cond func() bool) {
	t.Helper()
	if !poll(within, cond) {
		t.Fatalf("timed out after %v waiting for: %s", within, what)
	}
}

// poll reports whether cond returns true within the timeout. Between calls it sleeps about as long
// as the last call took, to leave CPU time for the system under test.
func poll(within time.Duration, cond func() bool) bool {
	deadline := time.NewTimer(within)
	defer deadline.Stop()
	for {
		began := time.Now()
		if cond() {
			return true
		}
		select {
		case <-time.After(min(max(time.Since(began), minPollInterval), maxPollInterval)):
		case <-deadline.C:
			return cond()
		}
	}
}

// Receive returns the next value from c. It fails the test after Timeout.
func Receive[T any](t testing.TB, what string, c <-chan T) T {
	t.Helper()
	return ReceiveWithin(t, Timeout, what, c)
}

// ReceiveWithin is like Receive with a custom timeout.
func ReceiveWithin[T any](t testing.TB, within time.Duration, what string, c <-chan T) T {
	t.Helper()
	deadline := time.NewTimer(within)
	defer deadline.Stop()
	select {
	case v := <-c:
		return v
	case <-deadline.C:
		t.Fatalf("timed out after %v waiting to receive: %s", within, what)
		panic("unreachable")
	}
}

// Wait sleeps for d. Use it only when the duration is part of the scenario, such as how long a
// handler runs.
func Wait(t testing.TB, d time.Duration) {
	t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.Context().Done():
	}
}
