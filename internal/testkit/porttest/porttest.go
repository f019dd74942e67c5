// Package porttest reserves loopback ports for test servers that restart or start late.
//
// Such a server cannot use a port that the kernel chose. While nothing listens on it, the kernel may
// assign that port to another socket, including an outgoing connection of any process.
package porttest

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
	"time"
)

// The reserved range lies below the ephemeral ports of Linux and macOS.
const firstPort, portCount = 20000, 12000

// Port returns a port from Reserve that stays reserved until the test ends.
func Port(t testing.TB) int {
	t.Helper()
	port, release, err := Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return port
}

// Address is like Port but returns a loopback HOST:PORT.
func Address(t testing.TB) string {
	t.Helper()
	return Loopback(Port(t))
}

// Loopback returns 127.0.0.1:PORT.
func Loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// Reserve returns a port that stays available for TCP until release is called, even while nothing
// listens on it. The kernel never assigns the port to another socket, and a UDP socket on the same
// port excludes other callers, also in other processes.
func Reserve(ctx context.Context) (port int, release func(), err error) {
	dialer := net.Dialer{Timeout: 10 * time.Second}
	for range portCount {
		port := firstPort + rand.IntN(portCount) //nolint:gosec // choosing a free port needs no secure randomness
		lock, err := new(net.ListenConfig).ListenPacket(ctx, "udp", Loopback(port))
		if err != nil {
			continue
		}
		release := func() { _ = lock.Close() }
		// The probe dials, because a child process that is being started could briefly inherit a listener.
		if conn, err := dialer.DialContext(ctx, "tcp", Loopback(port)); err == nil {
			_ = conn.Close()
			release()
			continue
		}
		return port, release, nil
	}
	return 0, nil, errors.New("no free port")
}
