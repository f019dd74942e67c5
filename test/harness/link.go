package harness

import (
	"testing"
	"time"
)

// Link injects network faults between a mesh and a broker. Its methods cannot fail and
// may be called from any goroutine or subtest.
type Link struct{ proxy *Proxy }

// NewLink proxies connections to the broker at HOST:PORT until the test ends.
func NewLink(t testing.TB, address string) *Link {
	t.Helper()
	return &Link{NewProxy(t, address)}
}

// Address returns the HOST:PORT that reaches the broker through the link.
func (l *Link) Address() string { return l.proxy.Address() }

// Cut closes every connection and rejects new ones until Restore.
func (l *Link) Cut() { l.proxy.Partition() }

// HalfOpen drops all data in both directions without closing any connection, as if the
// peer had lost power.
func (l *Link) HalfOpen() {
	l.proxy.Blackhole(ToMesh)
	l.proxy.Blackhole(FromMesh)
}

// Slow adds latency and limits each connection to kilobytes per second, in both directions.
func (l *Link) Slow(milliseconds, kilobytes int) {
	slow := shaping{latency: time.Duration(milliseconds) * time.Millisecond, rate: kilobytes * 1000}
	l.proxy.shape(ToMesh, slow)
	l.proxy.shape(FromMesh, slow)
}

// Throttle limits the data from the broker to kilobytes per second on each connection.
func (l *Link) Throttle(kilobytes int) { l.proxy.shape(FromMesh, shaping{rate: kilobytes * 1000}) }

// CutAfter closes each connection after the broker has sent the given number of additional bytes on
// it.
func (l *Link) CutAfter(bytes int) { l.proxy.shape(FromMesh, shaping{limit: bytes}) }

// Restore removes all faults. It closes half-open connections, because they have lost data.
func (l *Link) Restore() {
	l.proxy.mu.Lock()
	if l.proxy.blackholed != [2]bool{} {
		l.proxy.cut()
	}
	l.proxy.mu.Unlock()
	l.proxy.Heal()
}

// shaping degrades one direction of every connection. The zero value has no effect.
type shaping struct {
	latency time.Duration // added to each read
	rate    int           // bytes per second
	limit   int           // bytes after which the connection is closed
}

// delay returns the time that n bytes take to pass.
func (s shaping) delay(n int) time.Duration {
	if s.rate == 0 {
		return s.latency
	}
	return s.latency + time.Duration(n)*time.Second/time.Duration(s.rate)
}
