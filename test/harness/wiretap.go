package harness

import (
	"io"
	"net"
	"sync"
	"testing"
)

// Wire is how a broker's protocol is read and written, frame by frame.
type Wire[F any] struct {
	Reader func(from io.Reader) func() (F, error)
	Writer func(to io.Writer) func(F) error
}

// Ear is what somebody makes of what is said on one connection. The tap's lock is held
// while it is used.
type Ear[F any] interface {
	// Hear takes a frame that passes.
	Hear(f F)
	// Stale is what should not have been said.
	Stale() []string
}

// Wiretap stands between a mesh and its broker until the test ends, and hears every frame.
type Wiretap[F any, E Ear[F]] struct {
	target   string
	wire     Wire[F]
	ear      func() E
	listener net.Listener
	passing  sync.WaitGroup

	mu      sync.Mutex
	calls   []*Call[F, E]
	holding func(c *Call[F, E], f F) bool
	refuses bool // new connections
}

// Call is one connection.
type Call[F any, E Ear[F]] struct {
	Ear   E
	Ended bool

	ends    [2]net.Conn
	sends   [2]func(F) error
	sending [2]sync.Mutex
}

// The ends of a call.
const (
	atClient = iota
	atBroker
)

// NewWiretap stands in front of the broker at HOST:PORT. ear is called for each
// connection.
func NewWiretap[F any, E Ear[F]](t testing.TB, address string, wire Wire[F], ear func() E) *Wiretap[F, E] {
	t.Helper()
	var listening net.ListenConfig
	listener, err := listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &Wiretap[F, E]{target: address, wire: wire, ear: ear, listener: listener}
	w.passing.Go(w.accept)
	t.Cleanup(func() {
		listener.Close()
		w.Cut()
		w.passing.Wait()
	})
	return w
}

// Address is HOST:PORT of the way through the tap.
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
	if w.refuses {
		client.Close()
		broker.Close()
		return
	}
	c := &Call[F, E]{Ear: w.ear(), ends: [2]net.Conn{client, broker}}
	for i, end := range c.ends {
		c.sends[i] = w.wire.Writer(end)
	}
	w.calls = append(w.calls, c)
	w.passing.Go(func() { w.pass(c, client, atBroker) })
	w.passing.Go(func() { w.pass(c, broker, atClient) })
}

// pass passes frames on until either end is closed.
func (w *Wiretap[F, E]) pass(c *Call[F, E], from io.Reader, to int) {
	defer w.end(c)
	read := w.wire.Reader(from)
	for {
		f, err := read()
		if err != nil || w.passes(c, f) && c.send(to, f) != nil {
			return
		}
	}
}

// passes says whether a frame gets through.
func (w *Wiretap[F, E]) passes(c *Call[F, E], f F) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.holding != nil && w.holding(c, f) {
		return false
	}
	c.Ear.Hear(f)
	return true
}

func (w *Wiretap[F, E]) end(c *Call[F, E]) {
	w.mu.Lock()
	defer w.mu.Unlock()
	c.Ended = true
	c.close()
}

func (c *Call[F, E]) close() {
	for _, end := range c.ends {
		end.Close()
	}
}

// Send says something to the broker in the client's place.
func (c *Call[F, E]) Send(f F) error { return c.send(atBroker, f) }

// Reply sends a frame to the client on behalf of the broker.
func (c *Call[F, E]) Reply(f F) error { return c.send(atClient, f) }

func (c *Call[F, E]) send(to int, f F) error {
	c.sending[to].Lock()
	defer c.sending[to].Unlock()
	return c.sends[to](f)
}

// Hold keeps the frames back that it is said of, with the tap's lock held; nil: none.
func (w *Wiretap[F, E]) Hold(which func(c *Call[F, E], f F) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.holding = which
}

// Calls has f look at all connections that there ever were, while nothing passes.
func (w *Wiretap[F, E]) Calls(f func(all []*Call[F, E])) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.calls)
}

// Made is how many connections there ever were.
func (w *Wiretap[F, E]) Made() (n int) {
	w.Calls(func(all []*Call[F, E]) { n = len(all) })
	return n
}

// Stale is what should not have been said, of all connections.
func (w *Wiretap[F, E]) Stale() (all []string) {
	w.Calls(func(calls []*Call[F, E]) {
		for _, c := range calls {
			all = append(all, c.Ear.Stale()...)
		}
	})
	return all
}

// Cut ends every connection and refuses new ones, until Mend.
func (w *Wiretap[F, E]) Cut() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refuses = true
	for _, c := range w.calls {
		c.close()
	}
}

// Mend lets new connections through again.
func (w *Wiretap[F, E]) Mend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refuses = false
}
