// Package nodewatch ends a NATS connection whose node hangs or is cut off from the majority of its cluster, and
// selects the address for the reconnect.
//
// nats.go does neither in time. Its pings stop while a write to a hung server blocks, and an isolated stock server
// keeps replying to them. It forgets the addresses that an isolated server withdraws, and dials the others one by one
// in random order, although a client behind a load balancer may be unable to reach them.
package nodewatch

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// Errors with which a Watcher ends a connection. The connection's disconnect handler receives them.
var (
	ErrHung     = errors.New("the NATS node stopped responding")
	ErrIsolated = errors.New("the NATS node is cut off from the majority of its cluster")
	ErrDropped  = errors.New("the connection was dropped, although the NATS server accepts new ones")
)

// Watcher watches the network connections of one nats.Conn. It does nothing unless the server belongs
// to a cluster, and it does not watch in-process or WebSocket connections. The zero value is ready for
// Connect. The other methods are safe for concurrent use.
type Watcher struct {
	// PingsOnDemand replaces the periodic pings of nats.go, on any network connection. The watcher then pings only if
	// expected input is missing, and closes the connection after more than MaxPingsOut intervals without input. It
	// closes it sooner if the server greets a second connection meanwhile, because a proxy or NAT has then dropped the
	// first. PingsOnDemand must be set before Option is called.
	PingsOnDemand bool

	interval          time.Duration // between checks
	options           *nats.Options
	searcher          searcher
	ignoresDiscovered bool     // as set by an earlier option
	candidates        []string // the addresses for the current reconnect; used only by selectServer

	// dialing ends if the context of Connect ends before Connect returns. It then closes the network connections.
	dialing context.Context

	mu      sync.Mutex
	nc      *nats.Conn // nil until Connect has succeeded
	cluster membership
	address string       // of the latest connection, as dialed
	next    *greetedConn // the result of the next Dial, if not nil
}

// Option is the nats.Option that installs the watcher. It must come after nats.CustomReconnectDelay, which it
// requires, and after any option that sets a dialer. It must come directly before subjectguard.Connection, which passes
// it the server's INFO messages. The watcher checks the connection once per ping interval.
func (w *Watcher) Option(o *nats.Options) error {
	w.options, w.ignoresDiscovered = o, o.IgnoreDiscoveredServers
	w.searcher = searcher{options: o, dialer: o.CustomDialer, backoff: o.CustomReconnectDelayCB}
	o.CustomDialer, w.interval = w, o.PingInterval
	if w.PingsOnDemand {
		o.PingInterval = 0
	}
	if w.selectsServers() {
		o.CustomReconnectDelayCB, o.IgnoreDiscoveredServers = w.selectServer, true
	}
	return nil
}

// Connect is like nats.Connect, but returns the error of ctx as soon as that ends. opts must include Option. After an
// error, Connect may be called again.
func (w *Watcher) Connect(ctx context.Context, url string, opts ...nats.Option) (*nats.Conn, error) {
	dialing, interrupt := context.WithCancel(context.Background())
	stop := context.AfterFunc(ctx, interrupt)
	w.dialing = dialing
	nc, err := nats.Connect(url, opts...)
	if !stop() {
		if err == nil {
			nc.Close()
		}
		return nil, ctx.Err()
	}
	if err == nil {
		w.attach(nc)
	}
	return nc, err
}

// attach passes the watcher its connection. Until then, reconnects use only the configured addresses.
func (w *Watcher) attach(nc *nats.Conn) {
	w.mu.Lock()
	address := w.address
	w.mu.Unlock()
	if w.selectsServers() {
		w.setServer(nc, address)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nc = nc
}

// Isolated reports whether the node that was connected last reached at most half of its cluster.
func (w *Watcher) Isolated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cluster.isMinority()
}

// Dial implements nats.CustomDialer.
func (w *Watcher) Dial(_, address string) (net.Conn, error) {
	raw, err := w.open(address)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	c := &conn{Conn: raw, watcher: w, address: w.address}
	c.detach = context.AfterFunc(w.dialing, func() { _ = raw.Close() })
	interval := w.interval
	if interval <= 0 { // without pings, silence means nothing
		interval = math.MaxInt64
	}
	c.timer = time.AfterFunc(interval, c.check) // check reads c.timer under w.mu
	return c, nil
}

// SkipTLSHandshake reports whether the dialer of an earlier option performs the TLS handshake itself.
func (w *Watcher) SkipTLSHandshake() bool {
	dialer, ok := w.searcher.dialer.(interface{ SkipTLSHandshake() bool })
	return ok && dialer.SkipTLSHandshake()
}

// conn is one network connection. A timer checks it until it is closed.
type conn struct {
	net.Conn

	watcher *Watcher
	address string      // as dialed
	detach  func() bool // from Watcher.dialing
	silence silence
	// isServerUp reports that the server has greeted a second connection since the last check.
	isServerUp atomic.Bool
	cause      atomic.Pointer[error] // why the watcher closed the connection

	// The following fields are guarded by watcher.mu.
	timer     *time.Timer
	clustered bool
	closed    bool
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.silence.hasRead.Store(true)
	}
	if err != nil {
		if cause := c.cause.Load(); cause != nil {
			return n, *cause
		}
	}
	return n, err
}

func (c *conn) Write(p []byte) (int, error) {
	c.silence.hasWritten.Store(true)
	return c.Conn.Write(p)
}

func (c *conn) Close() error {
	c.watcher.mu.Lock()
	c.closed = true
	c.timer.Stop()
	c.watcher.mu.Unlock()
	c.detach()
	return c.Conn.Close()
}

// ObserveInfo records the JSON body of an INFO message from the server.
func (c *conn) ObserveInfo(body []byte) {
	var info struct {
		Cluster     string   `json:"cluster"`
		ConnectURLs []string `json:"connect_urls"`
	}
	if json.Unmarshal(body, &info) != nil {
		return
	}
	w := c.watcher
	w.mu.Lock()
	defer w.mu.Unlock()
	if info.Cluster == "" {
		w.cluster = membership{}
		return
	}
	if c.clustered {
		w.cluster.observe(info.ConnectURLs)
		return
	}
	c.clustered = true
	w.cluster.connect(info.ConnectURLs, len(w.options.Servers))
}

// check closes the connection if its node has failed, which makes nats.go reconnect.
func (c *conn) check() {
	w := c.watcher
	needsPing := c.silence.check(!w.PingsOnDemand)
	w.mu.Lock()
	hung, leave := c.clustered && c.silence.isHung(), c.clustered && w.cluster.tick()
	isSuspect := w.PingsOnDemand && !c.clustered && c.silence.isOverdue()
	w.mu.Unlock()
	switch isServerUp := c.isServerUp.Swap(false); {
	case isSuspect && isServerUp:
		c.abandon(ErrDropped)
	case hung:
		c.abandon(ErrHung)
	case leave:
		c.abandon(ErrIsolated)
	case w.PingsOnDemand && c.silence.isHung() && c.silence.silentChecks > w.options.MaxPingsOut:
		c.abandon(nats.ErrStaleConnection)
	default:
		// The next check is scheduled first, because a ping to a hung node can block until a check closes the connection.
		switch nc := c.scheduleCheck(); {
		case nc == nil:
		case needsPing:
			_ = nc.FlushTimeout(w.interval) // the next checks detect a missing reply
		case isSuspect:
			c.probeServer()
		}
	}
}

// probeServer sets isServerUp if the server greets a second connection within one interval.
func (c *conn) probeServer() {
	ctx, cancel := context.WithTimeout(context.Background(), c.watcher.interval)
	defer cancel()
	if second, err := c.watcher.searcher.awaitGreeting(ctx, c.address, 1); err == nil {
		c.isServerUp.Store(true)
		_ = second.Close() // nothing was written
	}
}

// scheduleCheck starts the timer and returns the attached connection, or nil if there is none or c is closed.
func (c *conn) scheduleCheck() *nats.Conn {
	w := c.watcher
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.closed {
		return nil
	}
	c.timer.Reset(w.interval)
	return w.nc
}

// abandon closes the network connection directly. nats.Conn.ForceReconnect would wait for the lock that
// a write to a hung node holds.
func (c *conn) abandon(cause error) {
	w := c.watcher
	w.mu.Lock()
	w.cluster.configured = -1
	w.mu.Unlock()
	c.cause.Store(&cause)
	_ = c.Close() // fails only if nats.go has closed the connection already
}
