package natsserver

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/x/tlsbatch"
)

const (
	relayBufferSize = 64 << 10
	// relayWriteTimeout ends the relay of a peer that has stopped reading. The NATS server gives up on
	// such a client earlier, but the relay cannot notice that while it is blocked.
	relayWriteTimeout = 30 * time.Second
	acceptRetryDelay  = 100 * time.Millisecond
)

// tlsListener accepts NATS clients, terminates TLS and relays their traffic to the server's
// plaintext port on loopback.
//
// nats-server can serve TLS itself, but it then writes every 512-byte buffer as a separate record
// with its own system call, which costs a quarter of the mesh's throughput. Without TLS it writes
// all pending buffers at once, and the relay encrypts them in full records.
type tlsListener struct {
	listener net.Listener
	config   *tls.Config
	clients  *relayedClients
	log      *slog.Logger // rate-limited

	cancel context.CancelFunc
	relays sync.WaitGroup
}

// startTLSListener relays the listener's connections to the address backend until stop is called.
func startTLSListener(listener net.Listener, config *tls.Config, backend string, clients *relayedClients, log *slog.Logger) *tlsListener {
	ctx, cancel := context.WithCancel(context.Background())
	l := &tlsListener{listener: listener, config: config, clients: clients, log: log, cancel: cancel}
	l.relays.Go(func() {
		for {
			conn, err := l.listener.Accept()
			switch {
			case errors.Is(err, net.ErrClosed):
				return
			case err != nil: // for example, too many open files
				l.log.Warn("failed to accept a NATS client", "error", err)
				mesh.Sleep(ctx, acceptRetryDelay)
			default:
				l.relays.Go(func() {
					if err := l.serve(ctx, conn, backend); err != nil && ctx.Err() == nil && !errors.Is(err, io.EOF) {
						l.log.Warn("failed to establish TLS with a NATS client", "remote", conn.RemoteAddr().String(), "error", err)
					}
				})
			}
		}
	})
	return l
}

// stop closes the listener and all connections, and waits for their goroutines.
func (l *tlsListener) stop() {
	_ = l.listener.Close() // fails only if it is already closed
	l.cancel()
	l.relays.Wait()
}

// serve relays one client until either side disconnects. It returns an error only if the
// connection could not be established.
func (l *tlsListener) serve(ctx context.Context, client net.Conn, backend string) error {
	server, err := (&net.Dialer{Timeout: loginTimeout}).DialContext(ctx, "tcp", backend)
	if err != nil {
		return errors.Join(err, client.Close())
	}
	disconnect := func() { _, _ = client.Close(), server.Close() } // either may already be closed
	defer disconnect()
	defer context.AfterFunc(ctx, disconnect)()
	defer l.clients.add(server.LocalAddr(), client)()

	deadline := time.Now().Add(loginTimeout)
	if err := errors.Join(client.SetDeadline(deadline), server.SetDeadline(deadline)); err != nil {
		return err
	}
	fromServer := bufio.NewReader(server)
	if err := forwardInfo(client, fromServer); err != nil {
		return err
	}
	secure := tlsbatch.Server(client, l.config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return err
	}
	if err := errors.Join(client.SetDeadline(time.Time{}), server.SetDeadline(time.Time{})); err != nil {
		return err
	}
	var upstream sync.WaitGroup
	upstream.Go(func() {
		relay(timedWriter{server}, secure)
		// The server still processes what it has received, and then closes the connection.
		_ = server.(*net.TCPConn).CloseWrite() //nolint:forcetypeassert,errcheck // dialed over TCP; fails only if closed
	})
	relay(timedWriter{secure}, fromServer)
	disconnect()
	upstream.Wait()
	return nil
}

// forwardInfo forwards the server's INFO line, which NATS sends before TLS starts, with tls_required
// set.
func forwardInfo(client net.Conn, fromServer *bufio.Reader) error {
	info, err := fromServer.ReadBytes('\n')
	if err != nil {
		return err
	}
	_, err = client.Write(bytes.Replace(info, []byte("INFO {"), []byte(`INFO {"tls_required":true,`), 1))
	return err
}

// relay copies src to dst until either fails. Unlike io.Copy, it always uses a buffer of
// relayBufferSize.
func relay(dst io.Writer, src io.Reader) {
	_, _ = io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, make([]byte, relayBufferSize))
}

// timedWriter fails a write that takes longer than relayWriteTimeout.
type timedWriter struct{ conn net.Conn }

func (w timedWriter) Write(p []byte) (int, error) {
	if err := w.conn.SetWriteDeadline(time.Now().Add(relayWriteTimeout)); err != nil {
		return 0, err
	}
	return w.conn.Write(p)
}

// relayedClients maps the server's view of each relayed connection to the client's connection. The
// PROXY protocol would do the same, but it also makes nats-server write its buffers one by one.
type relayedClients struct{ byRelay sync.Map }

// add records a relayed connection until remove is called.
func (r *relayedClients) add(relayAddress net.Addr, client net.Conn) (remove func()) {
	r.byRelay.Store(relayAddress.String(), client)
	return func() { r.byRelay.CompareAndDelete(relayAddress.String(), client) }
}

// close ends the relay of the client that the server sees at seen, if it has one.
func (r *relayedClients) close(seen string) {
	value, _ := r.byRelay.Load(seen)
	if client, ok := value.(net.Conn); ok {
		_ = client.Close() // fails only if it is already closed
	}
}

// realAddress returns the address of the client that the server sees at seen.
func (r *relayedClients) realAddress(seen net.Addr) net.Addr {
	if seen == nil {
		return nil
	}
	value, _ := r.byRelay.Load(seen.String())
	if client, ok := value.(net.Conn); ok {
		return client.RemoteAddr()
	}
	return seen
}
