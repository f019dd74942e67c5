package sdk_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// tokenGate accepts every login that sends the current token, whatever its key.
type tokenGate struct{ token atomic.Value }

func (g *tokenGate) Check(c server.ClientAuthentication) bool {
	return c.GetOpts().Token == g.token.Load()
}

func TestReconnect_RefusalIsPermanentOnlyWithConfirmedCause(t *testing.T) {
	t.Parallel()
	var gate tokenGate
	gate.token.Store("")
	srv, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, CustomClientAuthentication: &gate, AlwaysEnableNonce: true, AuthTimeout: testTimeout.Seconds(),
	})
	wantNoError(t, err)
	srv.Start()
	t.Cleanup(func() { srv.Shutdown(); srv.WaitForShutdown() })
	if !srv.ReadyForConnections(testTimeout) {
		t.Fatal("NATS server did not start")
	}
	acceptOnly := func(token string) {
		gate.token.Store(token)
		all, err := srv.Connz(nil)
		wantNoError(t, err)
		for _, conn := range all.Conns {
			srv.DisconnectClientByID(conn.Cid)
		}
	}
	pair, err := nkeys.CreateUser()
	wantNoError(t, err)
	seed, err := pair.Seed()
	wantNoError(t, err)
	auth := natsauth.Options{NKey: filepath.Join(t.TempDir(), "alice.nk")}
	wantNoError(t, os.WriteFile(auth.NKey, natsauth.FormatKey("alice", seed), 0o600))
	log := newLogRecorder()
	c := connectTo(t, srv.ClientURL(), client.Auth(auth), client.Logger(slog.New(log)))

	acceptOnly("a token that no client sends")
	receiveUntil(t, log, func(message string) bool { return strings.Contains(message, "refused the login") })
	gate.token.Store("")
	worker, err := nats.Connect(srv.ClientURL(), nats.NoReconnect(), nats.Timeout(testTimeout))
	wantNoError(t, err)
	defer worker.Close()
	_, err = worker.Subscribe(clientwire.FunctionSubject("default", "f"), func(m *nats.Msg) { _ = m.Respond(nil) })
	wantNoError(t, err)
	_, err = c.Call(testContext(t), "default", "f", nil) // waits for the reconnect
	wantNoError(t, err)

	acceptOnly(natsauth.StatusExpired)
	receive(t, c.Done())
	wantForbidden(t, c.Err(), "expired")
}
