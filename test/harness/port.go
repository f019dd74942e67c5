package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// FreePort returns a port that was free at the time of the call.
func FreePort(t testing.TB) int {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

// The range of Reserve lies below the ephemeral ports of Linux and macOS.
const firstReservedPort, reservedPorts = 20000, 12000

// ReserveAddress returns an address from Reserve that stays reserved until the test ends.
func ReserveAddress(t testing.TB) string {
	t.Helper()
	address, release, err := Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return address
}

// Reserve returns a loopback HOST:PORT that stays available for TCP until release is called, even
// while nothing listens on it. The kernel never assigns the port to another socket, and a UDP
// socket on the same port excludes other callers, also in other processes.
func Reserve(ctx context.Context) (address string, release func(), err error) {
	var listening net.ListenConfig
	for range reservedPorts {
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(firstReservedPort+rand.IntN(reservedPorts)))
		lock, err := listening.ListenPacket(ctx, "udp", address)
		if err != nil {
			continue
		}
		// The probe dials, because a child process that is being started could briefly inherit a listener.
		if conn, err := net.DialTimeout("tcp", address, requestTimeout); err == nil {
			conn.Close()
			lock.Close()
			continue
		}
		return address, func() { lock.Close() }, nil
	}
	return "", nil, errors.New("no free port")
}
