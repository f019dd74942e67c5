//go:build !no_rabbitmq

package rabbitmq

import (
	"bufio"
	"net"
	"sync"
)

const (
	// writeBufferSize is the number of buffered bytes that triggers a flush.
	writeBufferSize = 32 << 10
	readBufferSize  = 32 << 10
)

// bufferedConn buffers the AMQP library's socket I/O. The library writes each frame separately and
// reads in small chunks, which is expensive for both peers.
type bufferedConn struct {
	net.Conn
	in *bufio.Reader

	mu      sync.Mutex
	batches int // number of running batchWrites calls
	out     []byte
	err     error // the error of a buffered write that was already reported as successful
}

func newBufferedConn(conn net.Conn) *bufferedConn {
	return &bufferedConn{Conn: conn, in: bufio.NewReaderSize(conn, readBufferSize)}
}

// Read reads from the socket through the read buffer.
func (w *bufferedConn) Read(b []byte) (int, error) { return w.in.Read(b) }

// Write buffers b while a batchWrites call is running, and otherwise writes it to the socket
// directly.
func (w *bufferedConn) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil && w.batches == 0 {
		return w.Conn.Write(b)
	}
	w.out = append(w.out, b...)
	if len(w.out) >= writeBufferSize {
		w.flush()
	}
	return len(b), w.err
}

// batchWrites combines the writes of f into one. Concurrent writes are delayed only until f
// returns.
func (w *bufferedConn) batchWrites(f func()) {
	w.mu.Lock()
	w.batches++
	w.mu.Unlock()
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.batches--
		w.flush()
	}()
	f()
}

// flush writes the buffered bytes. w.mu must be held.
func (w *bufferedConn) flush() {
	if w.err == nil && len(w.out) > 0 {
		_, w.err = w.Conn.Write(w.out)
	}
	w.out = w.out[:0]
}
