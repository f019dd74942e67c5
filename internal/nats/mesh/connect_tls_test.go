package mesh_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// interceptor is a dialer of one connection. It edits the server's greeting, and records the output and the INFO
// messages that subjectguard reports.
type interceptor struct {
	net.Conn

	edit  func(greeting string) string // nil leaves the input unchanged
	input io.Reader

	mu            sync.Mutex
	output, infos string
}

func (i *interceptor) Dial(network, address string) (_ net.Conn, err error) {
	if i.Conn, err = net.Dial(network, address); err != nil {
		return nil, err
	}
	input := bufio.NewReader(i.Conn)
	if i.input = input; i.edit != nil {
		var greeting string
		greeting, err = input.ReadString('\n')
		i.input = io.MultiReader(strings.NewReader(i.edit(greeting)), input)
	}
	return i, err
}

func (i *interceptor) Read(p []byte) (int, error) { return i.input.Read(p) }

func (i *interceptor) Write(p []byte) (int, error) {
	i.mu.Lock()
	i.output += string(p)
	i.mu.Unlock()
	return i.Conn.Write(p)
}

func (i *interceptor) ObserveInfo(body []byte) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.infos += string(body)
}

// connect makes a round trip over a guarded connection, and returns the recorded output and INFO messages.
func (i *interceptor) connect(url string, options ...nats.Option) (output, infos string, err error) {
	nc, err := nats.Connect(url, append(options, nats.Timeout(meshtest.Timeout), nats.NoReconnect(), nats.SetCustomDialer(i), subjectguard.Connection)...)
	if err == nil {
		defer nc.Close()
		err = nc.FlushTimeout(meshtest.Timeout)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.output, i.infos, err
}

// tlsFixture returns the options of a server that requires TLS, and a client option that trusts it.
func tlsFixture(t *testing.T) (required server.Options, trust nats.Option) {
	t.Helper()
	ca := certstest.NewAuthority(t)
	cert, key := ca.Issue(t, time.Hour)
	config, err := server.GenTLSConfig(&server.TLSConfigOpts{CertFile: cert, KeyFile: key})
	noLoginError(t, err)
	return server.Options{TLSConfig: config}, nats.RootCAs(ca.File)
}

func TestGuardedConnection_UsesTLSIfEitherSideRequiresIt(t *testing.T) {
	required, trust := tlsFixture(t)
	optional, first := required, required
	optional.AllowNonTLS, first.TLSHandshakeFirst = true, true
	for name, c := range map[string]struct {
		server             server.Options
		scheme             string
		options            []nats.Option
		wantTLS, wantError bool // without the CA, the handshake fails
	}{
		"neither":            {server.Options{}, "nats", nil, false, false},
		"offered":            {optional, "nats", nil, false, false},
		"both":               {required, "nats", []nats.Option{trust}, true, false},
		"handshake first":    {first, "nats", []nats.Option{trust, nats.TLSHandshakeFirst()}, true, false},
		"required by option": {optional, "nats", []nats.Option{trust}, true, false},
		"required by URL":    {optional, "tls", nil, true, true},
		"required by server": {required, "nats", nil, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			output, infos, err := new(interceptor).connect(fmt.Sprintf("%s://127.0.0.1:%d", c.scheme, startStock(t, &c.server)), c.options...)
			if gotTLS := !strings.Contains(output, "CONNECT"); gotTLS != c.wantTLS || (err != nil) != c.wantError {
				t.Errorf("got TLS %t and error %v, want TLS %t and error %t", gotTLS, err, c.wantTLS, c.wantError)
			}
			if err == nil && !strings.Contains(infos, "server_id") {
				t.Errorf("got the INFO messages %q, want the server's", infos)
			}
		})
	}
}

func TestGuardedConnection_DistrustsInputBeforeTLS(t *testing.T) {
	required, trust := tlsFixture(t)
	url := fmt.Sprintf("nats://127.0.0.1:%d", startStock(t, &required))
	forger := &interceptor{edit: strings.NewReplacer("{", `{"connect_urls":["attacker.example:4222"],`).Replace}
	if _, infos, err := forger.connect(url, trust); err != nil || strings.Contains(infos, "attacker") {
		t.Errorf("forged address: got %v and the INFO messages %s, want neither an error nor the address", err, infos)
	}
	injector := &interceptor{edit: func(greeting string) string { return greeting + "PONG\r\n" }}
	if _, _, err := injector.connect(url, trust); !errors.Is(err, nats.ErrTLS) {
		t.Errorf("injected line: got %v, want %v", err, nats.ErrTLS)
	}
}

func TestGuardedConnection_SupportsWebSocket(t *testing.T) {
	required, trust := tlsFixture(t)
	for scheme, c := range map[string]struct {
		listener server.WebsocketOpts
		options  []nats.Option
	}{
		"ws":  {server.WebsocketOpts{NoTLS: true}, nil},
		"wss": {server.WebsocketOpts{TLSConfig: required.TLSConfig}, []nats.Option{trust}},
	} {
		c.listener.Host, c.listener.Port = "127.0.0.1", server.RANDOM_PORT
		url := startStockServer(t, &server.Options{Websocket: c.listener}).WebsocketURL()
		if _, _, err := new(interceptor).connect(url, c.options...); err != nil {
			t.Errorf("%s: got %v, want a connection", scheme, err)
		}
	}
}
