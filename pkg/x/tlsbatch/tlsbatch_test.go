package tlsbatch_test

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/waybill-mq/waybill/pkg/x/tlsbatch"
)

// wire is a connection whose input and output can be replaced after the handshake.
type wire struct {
	net.Conn

	in     io.Reader
	out    io.Writer
	writes int
}

func (w *wire) Read(p []byte) (int, error) { return w.in.Read(p) }

func (w *wire) Write(p []byte) (int, error) {
	w.writes++
	return w.out.Write(p)
}

// pair is an established connection. The client's output accumulates in sent, which the server reads.
type pair struct {
	client, server         *tlsbatch.Conn
	clientWire, serverWire *wire
	sent                   bytes.Buffer
}

func connect(t *testing.T) *pair {
	t.Helper()
	issuer := httptest.NewTLSServer(nil) // only provides a certificate
	t.Cleanup(issuer.Close)
	trust := issuer.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	trust.ServerName = "example.com"
	a, b := net.Pipe()
	p := &pair{clientWire: &wire{Conn: a, in: a, out: a}, serverWire: &wire{Conn: b, in: b, out: b}}
	p.client = tlsbatch.Client(p.clientWire, trust)
	p.server = tlsbatch.Server(p.serverWire, &tls.Config{Certificates: issuer.TLS.Certificates, SessionTicketsDisabled: true, MinVersion: tls.VersionTLS13})
	var accepting sync.WaitGroup
	var errServer error
	accepting.Go(func() { errServer = p.server.HandshakeContext(t.Context()) })
	err := p.client.HandshakeContext(t.Context())
	accepting.Wait()
	if err := errors.Join(err, errServer); err != nil {
		t.Fatal(err)
	}
	p.clientWire.out, p.clientWire.writes, p.serverWire.in, p.serverWire.out = &p.sent, 0, &p.sent, io.Discard
	return p
}

func (p *pair) send(t *testing.T, size int) []byte {
	t.Helper()
	data := make([]byte, size)
	rand.Read(data)
	if n, err := p.client.Write(data); n != size || err != nil {
		t.Fatalf("Write = %d, %v; want %d, nil", n, err, size)
	}
	return data
}

func TestConn_BatchesRecords(t *testing.T) {
	p := connect(t)
	want := p.send(t, 64<<10)
	if p.clientWire.writes != 1 {
		t.Errorf("got %d writes to the network, want 1", p.clientWire.writes)
	}
	got := make([]byte, 2*len(want))
	if n, err := p.server.Read(got); err != nil || !bytes.Equal(got[:n], want) {
		t.Errorf("Read = %d, %v; want the %d bytes that were sent", n, err, len(want))
	}
}

func TestConn_ResumesPartialRecords(t *testing.T) {
	p := connect(t)
	want := p.send(t, 300<<10)
	if err := p.client.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	p.serverWire.in = iotest.HalfReader(&p.sent)
	if got, err := io.ReadAll(p.server); err != nil || !bytes.Equal(got, want) {
		t.Errorf("ReadAll = %d bytes, %v; want the %d bytes that were sent", len(got), err, len(want))
	}
}

// nats.go discards data that a Read returns together with an error, such as the server's last -ERR line.
func TestConn_ReturnsDataBeforeError(t *testing.T) {
	p := connect(t)
	want := p.send(t, 100)
	p.send(t, 100)
	p.sent.Bytes()[p.sent.Len()-1] ^= 1
	got := make([]byte, 1000)
	if n, err := p.server.Read(got); err != nil || !bytes.Equal(got[:n], want) {
		t.Errorf("first Read = %d, %v; want the intact record", n, err)
	}
	if n, err := p.server.Read(got); n != 0 || err == nil || errors.Is(err, io.EOF) {
		t.Errorf("second Read = %d, %v; want an error for the altered record", n, err)
	}
}

func TestConn_WriteErrorIsPermanent(t *testing.T) {
	p := connect(t)
	_, closed := io.Pipe()
	closed.Close()
	for _, out := range []io.Writer{closed, io.Discard} {
		p.clientWire.out = out
		if _, err := p.client.Write([]byte("x")); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("Write returned %v, want %v", err, io.ErrClosedPipe)
		}
	}
}

func TestConn_CloseInterruptsBlockedWrite(t *testing.T) {
	p := connect(t)
	p.clientWire.out = p.clientWire.Conn
	written := make(chan error)
	go func() {
		_, err := p.client.Write([]byte("never read completely"))
		written <- err
	}()
	if _, err := p.serverWire.Conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	errClose := p.client.Close()
	if err := <-written; !errors.Is(err, io.ErrClosedPipe) || errClose != nil {
		t.Errorf("got %v from Write and %v from Close, want %v and nil", err, errClose, io.ErrClosedPipe)
	}
}
