package nodewatch

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// headStart is the time between the first attempts on two consecutive addresses.
	headStart = 200 * time.Millisecond
	// greetingTimeout limits each of the first attempts, because a load balancer may pass the next one to another
	// node. Later attempts get the whole connect timeout.
	greetingTimeout = 2 * time.Second
	// backoffDoublings is the number of times that the delay doubles before it reaches its limit.
	backoffDoublings = 4
)

// Backoff returns a function that computes the delay before a connection attempt, counted from 1. The delay doubles
// from limit/16 to limit. Half of it is random, so that clients do not all reconnect at once.
func Backoff(limit time.Duration) func(attempt int) time.Duration {
	return func(attempt int) time.Duration {
		delay := limit >> max(backoffDoublings+1-attempt, 0)
		return delay/2 + rand.N(delay/2) //nolint:gosec // jitter needs no cryptographic randomness
	}
}

// searcher finds an address at which a NATS server responds.
type searcher struct {
	options *nats.Options
	dialer  nats.CustomDialer // may be nil
	backoff func(attempt int) time.Duration
}

// greetedConn is a connection on which the server has started its greeting.
type greetedConn struct {
	net.Conn

	address string      // as dialed
	input   io.Reader   // starts with the part of the greeting that has been read
	expiry  *time.Timer // closes the connection unless nats.go uses it
}

func (c *greetedConn) Read(p []byte) (int, error) { return c.input.Read(p) }

// search returns the first connection on which a server sends its greeting, or nil if ctx ends. Each address has a
// head start over the next and is retried independently, so one that drops packets delays no other.
func (s *searcher) search(ctx context.Context, addresses []string, attempt int) *greetedConn {
	ctx, cancel := context.WithCancel(ctx)
	var dials sync.WaitGroup
	defer dials.Wait()
	defer cancel()
	found, delay := make(chan *greetedConn), s.backoff(attempt)
	for i, address := range addresses {
		dials.Go(func() { s.retry(ctx, address, attempt, delay+time.Duration(i)*headStart, found) })
	}
	select {
	case c := <-found:
		return c
	case <-ctx.Done():
		return nil
	}
}

// retry dials address after delay, and then with backoff, until it can send a connection to found or ctx ends.
func (s *searcher) retry(ctx context.Context, address string, attempt int, delay time.Duration, found chan<- *greetedConn) {
	for ; ; attempt++ {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}
		if c, err := s.awaitGreeting(ctx, address, attempt); err == nil {
			select {
			case found <- c:
			case <-ctx.Done():
				_ = c.Close() // nothing was written
			}
			return
		}
		delay = s.backoff(attempt + 1)
	}
}

func (s *searcher) awaitGreeting(ctx context.Context, address string, attempt int) (*greetedConn, error) {
	timeout := greetingTimeout
	if attempt > backoffDoublings {
		timeout = max(timeout, s.options.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := s.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	if s.options.TLSHandshakeFirst { // the server waits for the client
		return &greetedConn{Conn: raw, address: address, input: raw}, nil
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); !stop() || err != nil {
		return nil, errors.Join(err, ctx.Err(), raw.Close())
	}
	return &greetedConn{Conn: raw, address: address, input: io.MultiReader(bytes.NewReader(first), raw)}, nil
}

// dial opens a network connection. ctx interrupts a custom dialer only if that has a method DialContext.
func (s *searcher) dial(ctx context.Context, address string) (net.Conn, error) {
	switch dialer := s.dialer.(type) {
	case nil:
		return cmp.Or(s.options.Dialer, &net.Dialer{Timeout: s.options.Timeout}).DialContext(ctx, "tcp", address)
	case interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	}:
		return dialer.DialContext(ctx, "tcp", address)
	default:
		return dialer.Dial("tcp", address)
	}
}
