package harness

import (
	"io"
	"net"
	"sync"
	"testing"
)

// Codec reads and writes the frames of a broker's protocol.
type Codec[F any] struct {
	Reader func(from io.Reader) func() (F, error)
	Writer func(to io.Writer) func(F) error
}

// FrameHook observes the frames of one connection. Its methods are called with the Wiretap's lock
// held.
type FrameHook[F any] interface {
	// OnFrame is called with each forwarded frame.
	OnFrame(f F)
	// Violations describes the frames that should not have been sent.
	Violations() []string
}

// Wiretap is a proxy between a mesh and its broker that decodes every frame. It runs until the test
// ends.
type Wiretap[F any, E FrameHook[F]] struct {
	target   string
	codec    Codec[F]
	newHook  func() E
	listener net.Listener
	wg       sync.WaitGroup

	mu         sync.Mutex
	conns      []*TappedConn[F, E]
	dropFilter func(c *TappedConn[F, E], f F) bool
	refusing   bool // new connections are rejected
}

// TappedConn is one connection through a Wiretap.
type TappedConn[F any, E FrameHook[F]] struct {
	Hook  E
	Ended bool

	ends    [2]net.Conn
	sends   [2]func(F) error
	sending [2]sync.Mutex
}

// Indexes of a connection's two ends.
const (
	atClient = iota
	atBroker
)

// NewWiretap returns a Wiretap for the broker at HOST:PORT. It calls newHook for each connection.
func NewWiretap[F any, E FrameHook[F]](t testing.TB, address string, wire Codec[F], newHook func() E) *Wiretap[F, E] {
	t.Helper()
	var listening net.ListenConfig
	listener, err := listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &Wiretap[F, E]{target: address, codec: wire, newHook: newHook, listener: listener}
	w.wg.Go(w.accept)
	t.Cleanup(func() {
		listener.Close()
		w.Cut()
		w.wg.Wait()
	})
	return w
}

// Address returns the HOST:PORT that reaches the broker through the tap.
func (w *Wiretap[F, E]) Address() string { return w.listener.Addr().String() }

func (w *Wiretap[F, E]) accept() {
	for {
		client, err := w.listener.Accept()
		if err != nil {
			return
		}
		broker, err := net.Dial("tcp", w.target)
		if err != nil {
			client.Close()
			continue
		}
		w.connect(client, broker)
	}
}

func (w *Wiretap[F, E]) connect(client, broker net.Conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refusing {
		client.Close()
		broker.Close()
		return
	}
	c := &TappedConn[F, E]{Hook: w.newHook(), ends: [2]net.Conn{client, broker}}
	for i, end := range c.ends {
		c.sends[i] = w.codec.Writer(end)
	}
	w.conns = append(w.conns, c)
	w.wg.Go(func() { w.forward(c, client, atBroker) })
	w.wg.Go(func() { w.forward(c, broker, atClient) })
}

// forward copies frames in one direction until either end is closed.
func (w *Wiretap[F, E]) forward(c *TappedConn[F, E], from io.Reader, to int) {
	defer w.end(c)
	read := w.codec.Reader(from)
	for {
		f, err := read()
		if err != nil || w.admit(c, f) && c.send(to, f) != nil {
			return
		}
	}
}

// admit reports whether a frame is forwarded and, if so, passes it to the hook.
func (w *Wiretap[F, E]) admit(c *TappedConn[F, E], f F) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.dropFilter != nil && w.dropFilter(c, f) {
		return false
	}
	c.Hook.OnFrame(f)
	return true
}

func (w *Wiretap[F, E]) end(c *TappedConn[F, E]) {
	w.mu.Lock()
	defer w.mu.Unlock()
	c.Ended = true
	c.close()
}

func (c *TappedConn[F, E]) close() {
	for _, end := range c.ends {
		end.Close()
	}
}

// Send sends a frame to the broker on behalf of the client.
func (c *TappedConn[F, E]) Send(f F) error { return c.send(atBroker, f) }

// Reply sends a frame to the client on behalf of the broker.
func (c *TappedConn[F, E]) Reply(f F) error { return c.send(atClient, f) }

func (c *TappedConn[F, E]) send(to int, f F) error {
	c.sending[to].Lock()
	defer c.sending[to].Unlock()
	return c.sends[to](f)
}

// Drop discards the frames for which the predicate returns true. The predicate runs with the tap's
// lock held. A nil predicate drops nothing.
func (w *Wiretap[F, E]) Drop(which func(c *TappedConn[F, E], f F) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dropFilter = which
}

// WithConns calls f with all past and present connections. Forwarding is paused during the call.
func (w *Wiretap[F, E]) WithConns(f func(all []*TappedConn[F, E])) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.conns)
}

// ConnCount returns the number of past and present connections.
func (w *Wiretap[F, E]) ConnCount() (n int) {
	w.WithConns(func(all []*TappedConn[F, E]) { n = len(all) })
	return n
}

// Violations returns the violations of all connections.
func (w *Wiretap[F, E]) Violations() (all []string) {
	w.WithConns(func(calls []*TappedConn[F, E]) {
		for _, c := range calls {
			all = append(all, c.Hook.Violations()...)
		}
	})
	return all
}

// Cut closes every connection and rejects new ones until Restore.
func (w *Wiretap[F, E]) Cut() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refusing = true
	for _, c := range w.conns {
		c.close()
	}
}

// Restore accepts new connections again.
func (w *Wiretap[F, E]) Restore() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refusing = false
}
