// Package nodewatch moves a NATS connection to another node of its cluster when the connected node
// hangs or is cut off from the majority.
//
// nats.go does neither in time. Its pings stop while a write to a hung server blocks, and an isolated
// server keeps replying to them. An isolated server also withdraws the addresses of the other nodes,
// which leaves the client with no other node to try.
package nodewatch

import (
	"cmp"
	"encoding/json"
	"errors"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// maxSilentPings is the number of consecutive ping intervals without any input after which a node
	// counts as hung.
	maxSilentPings = 4
	// avoidFor is how long the address of a failed node is not dialed. The client may know that node
	// under two names, and dialing a hung node takes the whole connect timeout.
	avoidFor = 2 * time.Second
	// probeTimeout limits the check that another node accepts connections.
	probeTimeout = time.Second
)

// Errors with which a Watcher ends a connection. The connection's disconnect handler receives them.
var (
	ErrHung     = errors.New("the NATS node stopped responding")
	ErrIsolated = errors.New("the NATS node is cut off from the majority of its cluster")
)

// Watcher watches the network connections of one nats.Conn. It does nothing unless the server belongs
// to a cluster, and it does not watch in-process or WebSocket connections. The zero value is ready to
// use, and the methods are safe for concurrent use.
type Watcher struct {
	options *nats.Options
	dialer  nats.CustomDialer // set by an earlier option; may be nil

	mu         sync.Mutex
	pool       ServerPool
	cluster    membership
	failed     string // remote address of the node that was left last
	avoidUntil time.Time
}

// ServerPool is the part of nats.Conn that selects the servers for a reconnect.
type ServerPool interface {
	SetServerPool(servers []string) error
}

// Option is the nats.Option that installs the watcher. It must come after any option that sets a
// dialer, and directly before subjectguard.Connection, which passes it the server's INFO messages.
// The watcher checks the connection once per ping interval.
func (w *Watcher) Option(o *nats.Options) error {
	w.options, w.dialer, o.CustomDialer = o, o.CustomDialer, w
	return nil
}

// Attach passes the watcher its connection. Until then, it does not leave an isolated node.
func (w *Watcher) Attach(pool ServerPool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pool = pool
}

// Isolated reports whether the node that was connected last reached at most half of its cluster.
func (w *Watcher) Isolated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cluster.isMinority()
}

// Dial implements nats.CustomDialer.
func (w *Watcher) Dial(network, address string) (net.Conn, error) {
	raw, err := w.dial(network, address, w.options.Timeout)
	if err != nil || w.options.PingInterval <= 0 {
		return raw, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if raw.RemoteAddr().String() == w.failed && time.Now().Before(w.avoidUntil) {
		return nil, errors.Join(errors.New("not reconnecting to the NATS node that has just failed"), raw.Close())
	}
	c := &conn{Conn: raw, watcher: w, address: address}
	c.timer = time.AfterFunc(w.options.PingInterval, c.check) // check reads c.timer under w.mu
	return c, nil
}

func (w *Watcher) dial(network, address string, timeout time.Duration) (net.Conn, error) {
	if w.dialer != nil {
		return w.dialer.Dial(network, address)
	}
	return cmp.Or(w.options.Dialer, &net.Dialer{Timeout: timeout}).Dial(network, address)
}

// SkipTLSHandshake reports whether the dialer of an earlier option performs the TLS handshake itself.
func (w *Watcher) SkipTLSHandshake() bool {
	dialer, ok := w.dialer.(interface{ SkipTLSHandshake() bool })
	return ok && dialer.SkipTLSHandshake()
}

// prepareMove makes the nodes that an isolated node no longer announces available for a reconnect. It
// returns false if none of them accepts connections. The client then stays, so that it keeps receiving
// errors that name the cause.
func (w *Watcher) prepareMove(current string) bool {
	w.mu.Lock()
	pool, members, reached := w.pool, w.cluster.members, w.cluster.reached()
	w.mu.Unlock()
	if w.options.IgnoreDiscoveredServers {
		members = nil
	}
	servers := serverURLs(w.options.Servers, members)
	reachable := slices.ContainsFunc(servers, func(u *url.URL) bool {
		return u.Host != current && !slices.Contains(reached, u.Host) && w.accepts(u.Host)
	})
	urls := make([]string, len(servers))
	for i, u := range servers {
		urls[i] = u.String()
	}
	return reachable && pool != nil && pool.SetServerPool(urls) == nil
}

func (w *Watcher) accepts(address string) bool {
	probe, err := w.dial("tcp", address, probeTimeout)
	return err == nil && probe.Close() == nil
}

// serverURLs returns the configured URLs, followed by one for each further announced address. The
// latter get the scheme and credentials of the first configured URL.
func serverURLs(configured, announced []string) []*url.URL {
	var servers []*url.URL
	for _, text := range configured {
		if !strings.Contains(text, "://") {
			text = "nats://" + text
		}
		if u, err := url.Parse(text); err == nil {
			u.Host = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
			servers = append(servers, u)
		}
	}
	for _, address := range announced {
		if len(servers) > 0 && !slices.ContainsFunc(servers, func(u *url.URL) bool { return u.Host == address }) {
			servers = append(servers, &url.URL{Scheme: servers[0].Scheme, User: servers[0].User, Host: address})
		}
	}
	return servers
}

// conn is one network connection. A timer checks it until it is closed.
type conn struct {
	net.Conn

	watcher  *Watcher
	address  string // as dialed
	received atomic.Bool
	cause    atomic.Pointer[error] // why the watcher closed the connection
	silent   int                   // consecutive checks without input; used only by check

	// The following fields are guarded by watcher.mu.
	timer     *time.Timer
	clustered bool
	closed    bool
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.received.Store(true)
	}
	if err != nil {
		if cause := c.cause.Load(); cause != nil {
			return n, *cause
		}
	}
	return n, err
}

func (c *conn) Close() error {
	c.watcher.mu.Lock()
	c.closed = true
	c.timer.Stop()
	c.watcher.mu.Unlock()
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
	if !c.clustered {
		c.clustered = true
		w.cluster.connect()
	}
	w.cluster.observe(info.ConnectURLs, len(w.options.Servers))
}

// check closes the connection if its node has failed, which makes nats.go reconnect. It counts checks
// instead of measuring time, so that a pause of this process is not mistaken for a hung node.
func (c *conn) check() {
	w := c.watcher
	c.silent++
	if c.received.Swap(false) {
		c.silent = 0
	}
	w.mu.Lock()
	hung, leave := c.clustered && c.silent >= maxSilentPings, c.clustered && w.cluster.tick()
	w.mu.Unlock()
	switch {
	case hung:
		c.abandon(ErrHung)
	case leave && w.prepareMove(c.address):
		c.abandon(ErrIsolated)
	default:
		w.mu.Lock()
		defer w.mu.Unlock()
		if !c.closed {
			c.timer.Reset(w.options.PingInterval)
		}
	}
}

// abandon closes the network connection directly. nats.Conn.ForceReconnect would wait for the lock that
// a write to a hung node holds.
func (c *conn) abandon(cause error) {
	w := c.watcher
	w.mu.Lock()
	w.failed, w.avoidUntil = c.RemoteAddr().String(), time.Now().Add(avoidFor)
	w.cluster.configured = -1
	w.mu.Unlock()
	c.cause.Store(&cause)
	_ = c.Close() // fails only if nats.go has closed the connection already
}
