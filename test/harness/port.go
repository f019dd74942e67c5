package harness

import (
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

// The range of ReserveAddress lies below the ephemeral ports of Linux and macOS.
const firstReservedPort, reservedPorts = 20000, 12000

// ReserveAddress returns a loopback HOST:PORT that stays available for TCP until the test ends,
// even while nothing listens on it. The kernel never assigns the port to another socket, and a UDP
// socket on the same port excludes other callers, also in other processes.
func ReserveAddress(t testing.TB) string {
	t.Helper()
	var listening net.ListenConfig
	for range reservedPorts {
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(firstReservedPort+rand.IntN(reservedPorts)))
		lock, err := listening.ListenPacket(t.Context(), "udp", address)
		if err != nil {
			continue
		}
		// The probe dials, because a child process that is being started could briefly inherit a listener.
		if conn, err := net.DialTimeout("tcp", address, requestTimeout); err == nil {
			conn.Close()
			lock.Close()
			continue
		}
		t.Cleanup(func() { lock.Close() })
		return address
	}
	t.Fatal("no free port")
	return ""
}
