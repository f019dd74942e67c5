// Package tlsbatch reduces the number of system calls of a TLS connection.
//
// A [tls.Conn] writes each record of at most 16 KiB with its own system call, and returns one record
// per Read. A [Conn] writes all records of a Write together, and returns all records that have
// arrived. It adds no delay. Package crypto/tls still performs all cryptography.
package tlsbatch

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

// bufferSize holds the records for 64 KiB of plaintext.
const bufferSize = 66 << 10

// Conn is a TLS connection with batched reads and writes. One goroutine may read while another
// writes.
type Conn struct {
	*tls.Conn

	raw     *transport
	writers atomic.Int32 // calls of Write in progress
}

// Client is like [tls.Client].
func Client(conn net.Conn, config *tls.Config) *Conn { return newConn(conn, config, tls.Client) }

// Server is like [tls.Server].
func Server(conn net.Conn, config *tls.Config) *Conn { return newConn(conn, config, tls.Server) }

func newConn(conn net.Conn, config *tls.Config, side func(net.Conn, *tls.Config) *tls.Conn) *Conn {
	raw := &transport{Conn: conn, in: bufio.NewReaderSize(conn, bufferSize), out: bufio.NewWriterSize(conn, bufferSize)}
	return &Conn{Conn: side(raw, config), raw: raw}
}

// Read waits for one record, and then fills p with the further records that are already buffered.
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		return n, err
	}
	c.raw.isPolling = true
	// Any error here other than errWouldBlock is permanent, so the next Read returns it.
	more, _ := io.ReadFull(c.Conn, p[n:])
	c.raw.isPolling = false
	return n + more, nil
}

// Write encrypts p and sends it before it returns. After an error, all further writes fail.
func (c *Conn) Write(p []byte) (int, error) {
	if err := c.Handshake(); err != nil { //nolint:noctx // like tls.Conn.Write, it obeys the deadline
		return 0, err
	}
	c.writers.Add(1)
	defer c.writers.Add(-1)
	c.raw.startBatch()
	n, err := c.Conn.Write(p)
	if err := cmp.Or(err, c.raw.finishBatch()); err != nil {
		return 0, err
	}
	return n, nil
}

// Close closes the connection. Like [tls.Conn.Close], it interrupts a Write in progress instead of
// waiting to send the closing alert after it.
func (c *Conn) Close() error {
	if c.writers.Load() > 0 {
		return c.raw.Close()
	}
	return c.Conn.Close()
}

// errWouldBlock reports that no input is buffered. It is a timeout, because a tls.Conn remains
// readable after a read has timed out.
var errWouldBlock = &net.OpError{Op: "poll", Err: os.ErrDeadlineExceeded}

// transport buffers the encrypted data of a Conn.
type transport struct {
	net.Conn

	in        *bufio.Reader
	isPolling bool // Read must not block

	mu         sync.Mutex // a tls.Conn also writes during Read and Close
	out        *bufio.Writer
	isBatching bool // finishBatch will flush out
}

func (t *transport) Read(p []byte) (int, error) {
	if t.isPolling && t.in.Buffered() == 0 {
		return 0, errWouldBlock
	}
	return t.in.Read(p)
}

func (t *transport) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, err := t.out.Write(p)
	if err == nil && !t.isBatching {
		err = t.out.Flush()
	}
	return n, err
}

func (t *transport) startBatch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isBatching = true
}

func (t *transport) finishBatch() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isBatching = false
	return t.out.Flush()
}
