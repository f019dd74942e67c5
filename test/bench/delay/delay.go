// Package delay adds a round-trip time to the connections of a benchmark.
package delay

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// Proxy adds a round-trip time to the connections to one server. It does not limit their bandwidth.
type Proxy struct {
	target   string
	oneWay   time.Duration
	listener net.Listener
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// segment is the data of one read.
type segment struct {
	data []byte
	due  time.Time
}

// maxSegments limits the segments in transit in one direction of a connection.
const maxSegments = 4096

// Start starts a proxy for the NATS server at url.
func Start(ctx context.Context, url string, roundTrip time.Duration) (*Proxy, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &Proxy{target: strings.TrimPrefix(url, "nats://"), oneWay: roundTrip / 2, listener: listener}
	ctx, p.cancel = context.WithCancel(ctx)
	p.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			p.running.Go(func() { p.serve(ctx, conn) })
		}
	})
	return p, nil
}

// URL returns the NATS URL that reaches the server through the proxy.
func (p *Proxy) URL() string { return "nats://" + p.listener.Addr().String() }

// Stop closes all connections.
func (p *Proxy) Stop() {
	p.listener.Close()
	p.cancel()
	p.running.Wait()
}

// serve forwards a connection until either side closes it or ctx is done.
func (p *Proxy) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	upstream, err := new(net.Dialer).DialContext(ctx, "tcp", p.target)
	if err != nil {
		return
	}
	defer upstream.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for from, to := range map[net.Conn]net.Conn{conn: upstream, upstream: conn} {
		segments := make(chan segment, maxSegments)
		p.running.Go(func() { p.read(from, segments) })
		p.running.Go(func() {
			defer cancel()
			for s := range segments {
				select {
				case <-time.After(time.Until(s.due)):
				case <-ctx.Done():
				}
				_, _ = to.Write(s.data) // the other direction's read fails too
			}
		})
	}
	<-ctx.Done()
}

func (p *Proxy) read(from net.Conn, segments chan<- segment) {
	defer close(segments)
	buffer := make([]byte, 256<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		segments <- segment{slices.Clone(buffer[:n]), time.Now().Add(p.oneWay)}
	}
}
