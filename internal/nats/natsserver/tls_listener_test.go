package natsserver

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

// relayFixture is one client's connection through a tlsListener to a fake NATS server.
type relayFixture struct {
	listener *tlsListener
	client   net.Conn // has read the INFO line, but has not started TLS
	server   net.Conn
	trust    *tls.Config
}

func newRelayFixture(t *testing.T) *relayFixture {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	issuer := httptest.NewTLSServer(nil) // only for its certificate
	issuer.Close()
	backend, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer backend.Close()
	public, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	f := &relayFixture{trust: issuer.Client().Transport.(*http.Transport).TLSClientConfig.Clone()}
	f.trust.ServerName = "127.0.0.1"
	f.listener = startTLSListener(public, issuer.TLS, backend.Addr().String(), &relayedClients{}, slog.New(slog.DiscardHandler))
	t.Cleanup(f.listener.stop)
	f.client, err = net.Dial("tcp", public.Addr().String())
	check(err)
	t.Cleanup(func() { f.client.Close() })
	f.server, err = backend.Accept()
	check(err)
	t.Cleanup(func() { f.server.Close() })
	_, err = io.WriteString(f.server, "INFO {\"nonce\":\"n\"}\r\n")
	check(err)
	info, err := bufio.NewReader(f.client).ReadString('\n')
	if want := "INFO {\"tls_required\":true,\"nonce\":\"n\"}\r\n"; info != want {
		t.Fatalf("got greeting %q and error %v, want %q", info, err, want)
	}
	return f
}

func TestTLSListener_DeliversAllDataBeforeClosing(t *testing.T) {
	data := make([]byte, 3*relayBufferSize+1)
	rand.Read(data)
	for _, sender := range []string{"client", "server"} {
		f := newRelayFixture(t)
		secure := tls.Client(f.client, f.trust)
		from, to := net.Conn(secure), f.server
		if sender == "server" {
			from, to = to, from
		}
		sent := make(chan error, 1)
		go func() {
			defer from.Close()
			_, err := from.Write(data)
			sent <- err
		}()
		got, err := io.ReadAll(to)
		if errSend := <-sent; !bytes.Equal(got, data) {
			t.Errorf("from the %s: got %d bytes (errors %v, %v), want the %d bytes sent", sender, len(got), errSend, err, len(data))
		}
	}
}

func TestTLSListener_ForwardsShortWriteImmediately(t *testing.T) {
	f := newRelayFixture(t)
	if _, err := io.WriteString(tls.Client(f.client, f.trust), "PING\r\n"); err != nil {
		t.Fatal(err)
	}
	if got, err := bufio.NewReader(f.server).ReadString('\n'); got != "PING\r\n" {
		t.Errorf("got %q and error %v, want PING", got, err)
	}
}

func TestTLSListener_ForwardsNoPlaintext(t *testing.T) {
	f := newRelayFixture(t)
	if _, err := io.WriteString(f.client, "CONNECT {}\r\nPING\r\n"); err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(f.server); len(got) > 0 {
		t.Errorf("the server received %q, want nothing", got)
	}
}

func TestTLSListener_ReportsClientAddressUntilStopped(t *testing.T) {
	f := newRelayFixture(t)
	seen := f.server.RemoteAddr()
	if got, want := f.listener.clients.realAddress(seen).String(), f.client.LocalAddr().String(); got != want {
		t.Errorf("got client address %s, want %s", got, want)
	}
	f.listener.stop()
	if got := f.listener.clients.realAddress(seen); got != seen {
		t.Errorf("got address %s after stopping, want %s", got, seen)
	}
}
