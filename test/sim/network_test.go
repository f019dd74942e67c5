//go:build sim

package sim

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	latency = time.Millisecond // the longest transit time of a write without a fault
	forever = 1000 * time.Hour
)

// network connects hosts in memory. As with TCP, a connection keeps its bytes in order and loses them only
// when it is cut. Writes never block.
type network struct {
	mu        sync.Mutex // also guards all hosts and pipes
	random    *rand.Rand
	listeners map[string]*listener
	trap      *trap        // nil unless a fault is waiting for its target
	tap       func([]byte) // if set, it receives each write
}

// trap selects a write that contains one of the patterns.
type trap struct {
	patterns []string
	skip     int        // the number of matching writes to ignore
	sprung   chan *host // receives the host that is sending or about to receive the write
}

// awaitWrite ignores skip writes that contain one of the patterns, and returns the client that sends or
// receives the next one while it is still in transit. It returns nil after the timeout.
// It calls start once it is watching.
func (n *network) awaitWrite(patterns []string, skip int, timeout time.Duration, start func()) *host {
	t := &trap{patterns: patterns, skip: skip, sprung: make(chan *host, 1)}
	n.locked(func() { n.trap = t })
	defer n.locked(func() { n.trap = nil })
	start()
	select {
	case h := <-t.sprung:
		return h
	case <-time.After(timeout):
		return nil
	}
}

// rearm makes a running awaitWrite forget a write that it has selected, and select the next matching one.
func (n *network) rearm() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if t := n.trap; t != nil && t.skip < 0 {
		<-t.sprung
		t.skip = 0
	}
}

func (t *trap) inspect(h *host, data []byte) {
	if t == nil || !slices.ContainsFunc(t.patterns, func(p string) bool { return bytes.Contains(data, []byte(p)) }) {
		return
	}
	t.skip--
	if t.skip == -1 {
		t.sprung <- h
	}
}

func (n *network) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// host is the network interface of one process. It implements nats.CustomDialer.
type host struct {
	net          *network
	name         string
	delay        time.Duration // added to each write of the connections that the host dials
	conns        []*conn       // the host's own ends
	offlineUntil time.Time
}

// direction selects the traffic of a host that a fault affects.
type direction int

const (
	inbound direction = 1 << iota
	outbound
	both = inbound | outbound
)

// stall holds the host's traffic and refuses its new connections for the time d.
func (h *host) stall(dir direction, d time.Duration) {
	h.disrupt(dir, d, func(p *pipe) { extend(&p.resumeAt, d) })
}

// slow delays each write by up to one second for the time d, which reorders the host's connections.
func (h *host) slow(d time.Duration) {
	h.disrupt(both, 0, func(p *pipe) { extend(&p.slowUntil, d) })
}

// cut resets the host's connections, drops their bytes in transit, and refuses new ones for the time d.
func (h *host) cut(d time.Duration) { h.disrupt(both, d, (*pipe).reset) }

// heal ends a stall or outage.
func (h *host) heal() {
	h.net.locked(func() { h.offlineUntil = time.Time{} })
	h.disrupt(both, 0, func(p *pipe) { p.resumeAt = time.Time{} })
}

// extend makes a fault last for at least the time d from now.
func extend(end *time.Time, d time.Duration) { *end = time.Now().Add(max(d, time.Until(*end))) }

func (h *host) disrupt(dir direction, offline time.Duration, change func(*pipe)) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	extend(&h.offlineUntil, offline)
	for _, c := range h.conns {
		if dir&inbound != 0 && !c.closed {
			change(c.in)
			c.in.notify()
		}
		if dir&outbound != 0 {
			change(c.out)
			c.out.notify()
		}
	}
}

func (h *host) Dial(_, address string) (net.Conn, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	l := h.net.listeners[address]
	if l == nil || time.Now().Before(h.offlineUntil) || time.Now().Before(l.host.offlineUntil) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	up, down := &pipe{changed: make(chan struct{}, 1)}, &pipe{changed: make(chan struct{}, 1)}
	dialed, accepted := &conn{client: h, address: l.address, in: down, out: up}, &conn{client: h, address: l.address, in: up, out: down}
	h.conns, l.host.conns = append(h.conns, dialed), append(l.host.conns, accepted)
	l.accepted <- accepted
	return dialed, nil
}

// listen accepts the connections to address, in place of any earlier listener.
func (h *host) listen(address string) net.Listener {
	l := &listener{host: h, address: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)), accepted: make(chan net.Conn, 1024)}
	h.net.locked(func() { h.net.listeners[address] = l })
	return l
}

type listener struct {
	host     *host
	address  net.Addr
	accepted chan net.Conn
	closed   bool
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	if c, ok := <-l.accepted; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *listener) Close() error {
	n := l.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[l.address.String()] == l {
		delete(n.listeners, l.address.String())
	}
	if !l.closed {
		l.closed = true
		close(l.accepted)
	}
	return nil
}

// pipe is one direction of a connection.
type pipe struct {
	chunks              []chunk
	slowUntil, resumeAt time.Time
	deadline            time.Time // of reads
	closed              bool
	changed             chan struct{}
}

type chunk struct {
	data []byte
	due  time.Time
}

func (p *pipe) reset() { p.closed, p.chunks, p.resumeAt = true, nil, time.Time{} }

func (p *pipe) notify() {
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

// poll reads the bytes that are due. If there are none, it returns how long to wait.
func (p *pipe) poll(b []byte) (n int, wait time.Duration, err error) {
	wait = time.Until(p.resumeAt)
	for wait <= 0 && len(p.chunks) > 0 && n < len(b) {
		c := &p.chunks[0]
		if wait = time.Until(c.due); wait <= 0 {
			k := copy(b[n:], c.data)
			if n, c.data = n+k, c.data[k:]; len(c.data) == 0 {
				p.chunks = p.chunks[1:]
			}
		}
	}
	switch {
	case n > 0:
		return n, 0, nil
	case wait <= 0 && p.closed:
		return 0, 0, io.EOF
	case wait <= 0:
		wait = forever
	}
	if !p.deadline.IsZero() {
		if wait = min(wait, time.Until(p.deadline)); wait <= 0 {
			err = os.ErrDeadlineExceeded
		}
	}
	return 0, wait, err
}

// conn is one end of a connection.
type conn struct {
	client  *host // the host that dialed
	address net.Addr
	in, out *pipe
	closed  bool
}

func (c *conn) Read(b []byte) (n int, err error) {
	for {
		var wait time.Duration
		c.client.net.locked(func() { n, wait, err = c.in.poll(b) })
		switch {
		case n > 0 || err != nil:
			return n, err
		case wait == forever:
			<-c.in.changed
		default:
			select {
			case <-time.After(wait):
			case <-c.in.changed:
			}
		}
	}
}

func (c *conn) Write(b []byte) (int, error) {
	n, p := c.client.net, c.out
	n.mu.Lock()
	defer n.mu.Unlock()
	if p.closed {
		return 0, syscall.EPIPE
	}
	limit := latency
	if time.Now().Before(p.slowUntil) {
		limit = time.Second
	}
	p.chunks = append(p.chunks, chunk{bytes.Clone(b), time.Now().Add(c.client.delay + 1 + time.Duration(n.random.Int64N(int64(limit))))})
	if len(p.chunks) == 1 {
		p.notify()
	}
	n.trap.inspect(c.client, b)
	if n.tap != nil {
		n.tap(b)
	}
	return len(b), nil
}

// Close lets the peer read the bytes in transit.
func (c *conn) Close() error {
	c.client.net.locked(func() {
		c.in.reset()
		c.closed, c.out.closed = true, true
	})
	c.in.notify()
	c.out.notify()
	return nil
}

func (c *conn) LocalAddr() net.Addr              { return c.address }
func (c *conn) RemoteAddr() net.Addr             { return c.address }
func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }

func (c *conn) SetReadDeadline(t time.Time) error {
	c.client.net.locked(func() { c.in.deadline = t })
	c.in.notify()
	return nil
}
