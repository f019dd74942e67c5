package mesh_test

import (
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// authenticator is a server.Authentication that decides by the CONNECT options.
type authenticator func(*server.ClientOpts) bool

func (a authenticator) Check(c server.ClientAuthentication) bool { return a(c.GetOpts()) }

func acceptsToken(token string) *server.Options {
	return &server.Options{AlwaysEnableNonce: true, CustomClientAuthentication: authenticator(func(o *server.ClientOpts) bool { return o.Token == token })}
}

// startStock starts a NATS server with the given options and returns its port.
func startStock(t *testing.T, o *server.Options) int {
	t.Helper()
	return startStockServer(t, o).Addr().(*net.TCPAddr).Port
}

func startStockServer(t *testing.T, o *server.Options) *server.Server {
	t.Helper()
	o = o.Clone()
	o.Host, o.Port, o.NoSigs, o.NoLog = "127.0.0.1", -1, true, true
	o.TLSTimeout, o.AuthTimeout = meshtest.Timeout.Seconds(), meshtest.Timeout.Seconds()
	s, err := server.NewServer(o)
	noLoginError(t, err)
	s.Start()
	t.Cleanup(func() {
		s.Shutdown()
		s.WaitForShutdown()
	})
	if !s.ReadyForConnections(meshtest.Timeout) {
		t.Fatal("the NATS server did not start")
	}
	return s
}

func noLoginError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestConnect_ExplainsLoginAndTLSFailures(t *testing.T) {
	ca, otherCA := certstest.NewAuthority(t), certstest.NewAuthority(t)
	cert, key := ca.Issue(t, time.Hour)
	oldCert, oldKey := ca.Issue(t, -time.Minute)
	otherCert, otherKey := otherCA.Issue(t, time.Hour)
	withTLS := func(verify, first bool) *server.Options {
		config, err := server.GenTLSConfig(&server.TLSConfigOpts{CertFile: cert, KeyFile: key, CaFile: ca.File, Verify: verify})
		noLoginError(t, err)
		return &server.Options{TLSConfig: config, TLSVerify: verify, TLSHandshakeFirst: first}
	}
	pair, err := nkeys.CreateUser()
	noLoginError(t, err)
	seed, err := pair.Seed()
	noLoginError(t, err)
	userKey := natsauth.Options{NKey: certstest.WriteFile(t, natsauth.FormatKey("alice", seed))}
	creds := func(claims string) natsauth.Options {
		const format = "-----BEGIN NATS USER JWT-----\ne30.%s.x\n------END NATS USER JWT------\n\n-----BEGIN USER NKEY SEED-----\n%s\n------END USER NKEY SEED------\n"
		return natsauth.Options{Creds: certstest.WriteFile(t, fmt.Appendf(nil, format, base64.RawURLEncoding.EncodeToString([]byte(claims)), seed))}
	}
	plain, locked := &server.Options{}, acceptsToken("right")
	const forbidden, invalid = protocol.CodeForbidden, protocol.CodeInvalidArgs
	for name, c := range map[string]struct {
		server *server.Options
		host   string
		auth   natsauth.Options
		code   protocol.Code
		want   string
	}{
		"no credentials":       {locked, "127.0.0.1", natsauth.Options{}, forbidden, "requires credentials"},
		"wrong token":          {locked, "127.0.0.1", natsauth.Options{TokenFile: certstest.WriteFile(t, []byte("S3cret"))}, forbidden, "check that they are correct"},
		"wrong token in URL":   {locked, "S3cret@127.0.0.1", natsauth.Options{}, forbidden, "check that they are correct"},
		"unknown key":          {locked, "127.0.0.1", userKey, forbidden, "check that they are correct"},
		"unknown JWT":          {locked, "127.0.0.1", creds(`{}`), forbidden, "check that they are correct"},
		"expired JWT":          {locked, "127.0.0.1", creds(`{"exp":1}`), forbidden, "have expired"},
		"expired key":          {acceptsToken(natsauth.StatusExpired), "127.0.0.1", userKey, forbidden, "have expired"},
		"revoked key":          {acceptsToken(natsauth.StatusRevoked), "127.0.0.1", userKey, forbidden, "were revoked"},
		"key and URL token":    {locked, "S3cret@127.0.0.1", userKey, invalid, "use only one"},
		"key for open server":  {plain, "127.0.0.1", userKey, invalid, "does not use nkeys"},
		"unknown CA":           {withTLS(false, false), "127.0.0.1", natsauth.Options{}, forbidden, "is not trusted"},
		"wrong CA":             {withTLS(false, false), "127.0.0.1", natsauth.Options{CA: otherCA.File}, forbidden, "is not trusted"},
		"wrong host":           {withTLS(false, false), "localhost", natsauth.Options{CA: ca.File}, forbidden, "does not match the host name"},
		"no client cert":       {withTLS(true, false), "127.0.0.1", natsauth.Options{CA: ca.File}, forbidden, "requires a client certificate"},
		"foreign client cert":  {withTLS(true, false), "127.0.0.1", natsauth.Options{CA: ca.File, Cert: otherCert, Key: otherKey}, forbidden, "a CA that the server trusts"},
		"expired client cert":  {withTLS(true, false), "127.0.0.1", natsauth.Options{CA: ca.File, Cert: oldCert, Key: oldKey}, forbidden, "because it expired at"},
		"unwanted TLS first":   {withTLS(false, false), "127.0.0.1", natsauth.Options{CA: ca.File, TLSFirst: true}, invalid, "remove --tlsfirst"},
		"plaintext server":     {plain, "127.0.0.1", natsauth.Options{CA: ca.File}, invalid, "does not offer TLS"},
		"plaintext, TLS first": {plain, "127.0.0.1", natsauth.Options{TLSFirst: true}, invalid, "does not offer TLS"},
	} {
		t.Run(name, func(t *testing.T) {
			// A retried failure would end as UNAVAILABLE.
			_, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{
				URL: "nats://" + net.JoinHostPort(c.host, strconv.Itoa(startStock(t, c.server))), Auth: c.auth, Options: []nats.Option{nats.Timeout(meshtest.Timeout)},
			})
			if got := fmt.Sprint(err); protocol.CodeOf(err) != c.code || !strings.Contains(got, c.want) || strings.Contains(got, "waybill up") || strings.Contains(got, "S3cret") {
				t.Errorf("got %v, want %s with %q, without the secret and without a hint to run waybill up", err, c.code, c.want)
			}
		})
	}
	t.Run("missing TLS first", func(t *testing.T) {
		// The server never sends a greeting, so any timeout has the same result.
		_, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{
			URL: fmt.Sprintf("nats://127.0.0.1:%d", startStock(t, withTLS(false, true))), Auth: natsauth.Options{CA: ca.File},
			Timeout: meshtest.Timeout, Options: []nats.Option{nats.Timeout(50 * time.Millisecond)},
		})
		if protocol.CodeOf(err) != invalid || !strings.Contains(err.Error(), "set --tlsfirst") {
			t.Errorf("got %v, want INVALID_ARGS that suggests --tlsfirst", err)
		}
	})
}

// proxyDialer connects to its own address, whichever address it is given.
type proxyDialer string

func (d proxyDialer) Dial(network, _ string) (net.Conn, error) { return net.Dial(network, string(d)) }

func TestConnect_ExplainsFailureThroughCustomDialer(t *testing.T) {
	pair, err := nkeys.CreateUser()
	noLoginError(t, err)
	seed, err := pair.Seed()
	noLoginError(t, err)
	proxy := proxyDialer(fmt.Sprintf("127.0.0.1:%d", startStock(t, acceptsToken(natsauth.StatusRevoked))))
	_, err = mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{
		URL:     "nats://127.0.0.1:1",
		Auth:    natsauth.Options{NKey: certstest.WriteFile(t, natsauth.FormatKey("alice", seed))},
		Options: []nats.Option{nats.Timeout(meshtest.Timeout), nats.SetCustomDialer(proxy)},
	})
	if got := fmt.Sprint(err); !strings.Contains(got, "were revoked") {
		t.Errorf("got %v, want the cause that only the proxied server knows", err)
	}
}

func TestConnect_RereadsPasswordAtReconnect(t *testing.T) {
	passwords := make(chan string, 1)
	port := startStock(t, &server.Options{CustomClientAuthentication: authenticator(func(o *server.ClientOpts) bool {
		select {
		case passwords <- o.Password:
		default:
		}
		return true
	})})
	file := certstest.WriteFile(t, []byte("old\n"))
	nc, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{
		URL: fmt.Sprintf("nats://127.0.0.1:%d", port), Auth: natsauth.Options{User: "u", PasswordFile: file}, Options: []nats.Option{nats.Timeout(meshtest.Timeout)},
	})
	noLoginError(t, err)
	defer nc.Close()
	first := <-passwords
	noLoginError(t, os.WriteFile(file, []byte("new\n"), 0o600))
	noLoginError(t, nc.ForceReconnect())
	if second := <-passwords; first != "old" || second != "new" {
		t.Errorf("got passwords %q and %q, want old and new", first, second)
	}
}
