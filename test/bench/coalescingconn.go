package main

import (
	"bufio"
	"net"
	"sync"
)

// socketBufferSize matches the socket buffers of the router's RabbitMQ driver.
const socketBufferSize = 32 << 10

// coalescingConn combines the writes that accumulate during one socket write into the next. The AMQP
// library writes each publish separately, so this gives the raw client the batching that the router has.
type coalescingConn struct {
	net.Conn
	in *bufio.Reader

	mu  sync.Mutex
	out *bufio.Writer // keeps the first write error and returns it from every later call

	written chan struct{} // holds a token while out may contain data
	closed  chan struct{}
	stop    func() // closes closed once
	flusher sync.WaitGroup
}

func newCoalescingConn(conn net.Conn) *coalescingConn {
	c := &coalescingConn{
		Conn: conn, in: bufio.NewReaderSize(conn, socketBufferSize), out: bufio.NewWriterSize(conn, socketBufferSize),
		written: make(chan struct{}, 1), closed: make(chan struct{}),
	}
	c.stop = sync.OnceFunc(func() { close(c.closed) })
	c.flusher.Go(c.flushUntilClosed)
	return c
}

func (c *coalescingConn) Read(b []byte) (int, error) { return c.in.Read(b) }

// Write buffers b. A failure to send it is returned by a later call.
func (c *coalescingConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	n, err := c.out.Write(b)
	c.mu.Unlock()
	select {
	case c.written <- struct{}{}:
	default:
	}
	return n, err
}

func (c *coalescingConn) flushUntilClosed() {
	for {
		select {
		case <-c.written:
			c.mu.Lock()
			_ = c.out.Flush() // the next Write returns the error
			c.mu.Unlock()
		case <-c.closed:
			return
		}
	}
}

// Close discards buffered data. An AMQP client closes its socket only after the broker has replied.
func (c *coalescingConn) Close() error {
	c.stop()
	defer c.flusher.Wait()
	return c.Conn.Close()
}
