package harness

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// Proxy is a TCP proxy that injects network faults between a client and a mesh, or between a mesh
// and a broker.
type Proxy struct {
	target   string
	watch    func() func(dir Direction, passes []byte)
	listener net.Listener
	wg       sync.WaitGroup

	mu         sync.Mutex
	changed    *sync.Cond
	links      map[*link]struct{}
	refuse     bool
	stalled    [2]bool
	blackholed [2]bool
	shaping    [2]shaping
	closed     bool
	holdCloses bool // a stalled direction also holds back the end of a connection
}

// Direction is a direction of data through a Proxy.
type Direction int

// Directions. ToMesh is toward the proxy's target, which may also be a broker.
const (
	ToMesh Direction = iota
	FromMesh
)

type link struct{ client, mesh net.Conn }

func (l *link) close() {
	l.client.Close()
	l.mesh.Close()
}

// NewProxy proxies connections to the NATS server or broker at address until the test ends.
func NewProxy(t testing.TB, address string) *Proxy {
	t.Helper()
	return NewTap(t, address, func() func(Direction, []byte) { return func(Direction, []byte) {} })
}

// NewTap returns a Proxy that reports data just before forwarding it. It calls watch for each new
// connection. The function that watch returns is called from two goroutines, one per direction.
func NewTap(t testing.TB, address string, watch func() func(dir Direction, passes []byte)) *Proxy {
	t.Helper()
	var listening net.ListenConfig
	listener, err := listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{target: strings.TrimPrefix(address, "nats://"), watch: watch, listener: listener, links: make(map[*link]struct{})}
	p.changed = sync.NewCond(&p.mu)
	p.wg.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

// URL returns the NATS URL that reaches the mesh through the proxy.
func (p *Proxy) URL() string { return "nats://" + p.Address() }

// Address returns the proxy's HOST:PORT.
func (p *Proxy) Address() string { return p.listener.Addr().String() }

// Cut closes every connection and loses the data in transit. New connections are still accepted.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut()
}

// Partition closes every connection and rejects new ones until Heal.
func (p *Proxy) Partition() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refuse = true
	p.cut()
}

// Heal removes all faults.
func (p *Proxy) Heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refuse = false
	p.stalled, p.blackholed, p.shaping = [2]bool{}, [2]bool{}, [2]shaping{}
	p.changed.Broadcast()
}

// Stall holds back data in one direction until Heal, like packet loss with retransmission.
func (p *Proxy) Stall(dir Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stalled[dir] = true
}

// stallCloses makes Stall also hide from the receiver that the sender has closed the connection.
func (p *Proxy) stallCloses() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holdCloses = true
}

func (p *Proxy) holdsCloses() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.holdCloses
}

// Blackhole discards data in one direction but keeps the connections open. Their streams are
// corrupt afterwards, so call Cut.
func (p *Proxy) Blackhole(dir Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.blackholed[dir] = true
}

// Delay adds oneWay to each read in both directions until Heal.
func (p *Proxy) Delay(oneWay time.Duration) {
	p.shape(ToMesh, shaping{latency: oneWay})
	p.shape(FromMesh, shaping{latency: oneWay})
}

// shape degrades one direction until Heal.
func (p *Proxy) shape(dir Direction, s shaping) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shaping[dir] = s
}

func (p *Proxy) cut() {
	for l := range p.links {
		l.close()
	}
	clear(p.links)
	p.blackholed = [2]bool{}
	p.changed.Broadcast()
}

func (p *Proxy) close() {
	p.listener.Close()
	p.mu.Lock()
	p.closed = true
	p.cut()
	p.mu.Unlock()
	p.wg.Wait()
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		if l := p.open(client); l != nil {
			observe := p.watch()
			p.wg.Go(func() { p.pump(l, ToMesh, l.client, l.mesh, observe) })
			p.wg.Go(func() { p.pump(l, FromMesh, l.mesh, l.client, observe) })
		}
	}
}

// open connects a client to the target. On failure, it closes the client's connection and returns
// nil.
func (p *Proxy) open(client net.Conn) *link {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.refuse || p.closed {
		client.Close()
		return nil
	}
	mesh, err := net.DialTimeout("tcp", p.target, requestTimeout)
	if err != nil {
		client.Close()
		return nil
	}
	l := &link{client: client, mesh: mesh}
	p.links[l] = struct{}{}
	return l
}

func (p *Proxy) pump(l *link, dir Direction, from io.Reader, to io.Writer, observe func(Direction, []byte)) {
	defer p.removeLink(l)
	buffer := make([]byte, 64<<10)
	counted := 0 // bytes read while a limit was set
	for {
		n, err := from.Read(buffer)
		if n == 0 && err != nil {
			if p.holdsCloses() {
				p.admit(l, dir)
			}
			return
		}
		shape, pass := p.admit(l, dir)
		if !pass {
			continue
		}
		if shape.limit == 0 {
			counted = 0
		} else {
			n = max(min(n, shape.limit-counted), 0)
			counted += n
		}
		if delay := shape.delay(n); delay > 0 {
			<-time.After(delay)
		}
		observe(dir, buffer[:n])
		if _, err := to.Write(buffer[:n]); err != nil || shape.limit > 0 && counted >= shape.limit {
			return
		}
	}
}

// admit waits while the direction is stalled, then reports whether data may pass and
// how it is shaped.
func (p *Proxy) admit(l *link, dir Direction) (shape shaping, pass bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.stalled[dir] && !p.closed {
		if _, open := p.links[l]; !open {
			return shaping{}, false
		}
		p.changed.Wait()
	}
	return p.shaping[dir], !p.blackholed[dir]
}

func (p *Proxy) removeLink(l *link) {
	l.close()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.links, l)
	p.changed.Broadcast()
}
