package nodewatch

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// selectsServers reports whether the watcher selects the address for a reconnect. Otherwise nats.go does.
func (w *Watcher) selectsServers() bool {
	servers := serverURLs(w.options.Servers, nil)
	isTCP := w.options.InProcessServer == nil && len(servers) > 0 && !strings.HasPrefix(servers[0].Scheme, "ws")
	return isTCP && w.options.ReconnectToServerCB == nil
}

// setServer makes address the only server that nats.go knows. It then calls selectServer before every attempt.
func (w *Watcher) setServer(nc *nats.Conn, address string) {
	for _, u := range serverURLs(w.options.Servers, []string{address}) {
		if u.Host == address {
			_ = nc.SetServerPool([]string{u.String()}) // fails only if nc is closed
			return
		}
	}
}

// selectServer waits until a server responds, and directs the next attempt to it. It is a nats.ReconnectDelayHandler,
// because nats.go calls its other hooks under the lock that publishes and Close need.
func (w *Watcher) selectServer(attempt int) time.Duration {
	w.mu.Lock()
	nc, isClustered := w.nc, w.cluster.exists
	if i := slices.Index(w.candidates, w.address); attempt > 1 && i >= 0 { // the login has failed there
		w.candidates = append(slices.Delete(w.candidates, i, i+1), w.address)
	} else {
		w.candidates = w.rankAddressesLocked()
	}
	w.mu.Unlock()
	if nc == nil || len(w.candidates) == 1 && !isClustered {
		return w.searcher.backoff(attempt)
	}
	ctx, stop := untilClosed(nc)
	defer stop()
	if c := w.searcher.search(ctx, w.candidates, attempt); c != nil {
		w.setServer(nc, c.address)
		w.handOver(c)
	}
	return 0
}

// handOver makes c the result of the next Dial. It closes c if nats.go is closed before it dials.
func (w *Watcher) handOver(c *greetedConn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.next = c
	c.expiry = time.AfterFunc(greetingTimeout, func() { _ = c.Close() })
}

// untilClosed returns a context that ends when nc is closed or stop is called.
func untilClosed(nc *nats.Conn) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	closed := nc.StatusChanged(nats.CLOSED)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		defer cancel()
		if !nc.IsClosed() {
			<-closed
		}
	})
	return ctx, func() {
		nc.RemoveStatusListener(closed)
		waiting.Wait()
	}
}

// rankAddressesLocked returns the addresses for a reconnect in the order of membership.rank.
func (w *Watcher) rankAddressesLocked() []string {
	configured := make([]string, 0, len(w.options.Servers))
	for _, u := range serverURLs(w.options.Servers, nil) {
		configured = append(configured, u.Host)
	}
	addresses := slices.Clone(configured)
	for _, address := range w.cluster.members {
		if !w.ignoresDiscovered && !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	if !w.options.NoRandomize {
		rand.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	}
	slices.SortStableFunc(addresses, func(a, b string) int {
		return w.cluster.rank(a, w.address, configured) - w.cluster.rank(b, w.address, configured)
	})
	return addresses
}

// open returns the connection that selectServer has found, or else a new one.
func (w *Watcher) open(address string) (net.Conn, error) {
	w.mu.Lock()
	next := w.next
	w.address, w.next = address, nil
	w.mu.Unlock()
	if next != nil && next.address == address && next.expiry.Stop() {
		return next, nil
	}
	return w.searcher.dial(w.dialing, address)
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
