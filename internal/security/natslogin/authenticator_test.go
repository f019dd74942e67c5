package natslogin_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/natslogin"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

var errStorage = errors.New("storage failed")

// entry is the result of looking up a key.
type entry struct {
	err     error
	expires time.Time
	read    func() // if not nil, called after the entry has been read
}

// fixture is a NATS server with an Authenticator, and the store and the log of that Authenticator.
type fixture struct {
	t       *testing.T
	auth    *natslogin.Authenticator
	server  *server.Server
	changes chan struct{}

	mu      sync.Mutex
	entries map[string]entry
	log     strings.Builder
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// listen returns a fixture whose Authenticator has not been started.
func listen(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, entries: map[string]entry{}, changes: make(chan struct{})}
	var err error
	f.auth, err = natslogin.New(slog.New(slog.NewTextHandler(f, nil)))
	must(t, err)
	o := &server.Options{Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, AuthTimeout: meshtest.Timeout.Seconds()}
	f.auth.Configure(o)
	f.server, err = server.NewServer(o)
	must(t, err)
	f.auth.Attach(f.server)
	f.server.Start()
	t.Cleanup(func() {
		f.auth.Stop()
		f.server.Shutdown()
		f.server.WaitForShutdown()
	})
	return f
}

func start(t *testing.T) *fixture {
	t.Helper()
	f := listen(t)
	f.auth.Start(f)
	return f
}

func (f *fixture) Authenticate(_ context.Context, key string) (*wire.User, wire.Credential, error) {
	f.mu.Lock()
	e, known := f.entries[key]
	f.mu.Unlock()
	if !known {
		e.err = users.ErrUnknown
	}
	if e.read != nil {
		e.read()
	}
	return &wire.User{Name: "alice", Role: wire.RoleViewer}, wire.Credential{Key: key, Expires: e.expires}, e.err
}

func (f *fixture) Watch(ctx context.Context, changed func(), _ func(error)) {
	for {
		select {
		case <-f.changes:
			changed()
		case <-ctx.Done():
			return
		}
	}
}

func (f *fixture) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(line)
}

func (f *fixture) hasLogged(text string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Contains(f.log.String(), text)
}

type key struct {
	public string
	sign   nats.SignatureHandler
}

func (k key) login() nats.Option { return nats.Nkey(k.public, k.sign) }

func (f *fixture) add(e entry) key {
	pair, err := nkeys.CreateUser()
	must(f.t, err)
	public, err := pair.PublicKey()
	must(f.t, err)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries[public] = e
	return key{public: public, sign: pair.Sign}
}

// change replaces the entry of a key and reports the change to the Authenticator.
func (f *fixture) change(k key, e entry) {
	f.mu.Lock()
	f.entries[k.public] = e
	f.mu.Unlock()
	f.changes <- struct{}{}
}

func (f *fixture) connect(options ...nats.Option) (*nats.Conn, error) {
	nc, err := nats.Connect(f.server.ClientURL(), slices.Concat(options, []nats.Option{
		nats.NoReconnect(), nats.Timeout(meshtest.Timeout), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
	})...)
	f.t.Cleanup(nc.Close)
	return nc, err
}

func (f *fixture) mustConnect(options ...nats.Option) *nats.Conn {
	f.t.Helper()
	nc, err := f.connect(options...)
	must(f.t, err)
	return nc
}

// maySubscribe reports whether the server accepts a subscription and keeps the connection open.
func maySubscribe(nc *nats.Conn, subject string) bool {
	_, err := nc.SubscribeSync(subject)
	return err == nil && nc.FlushTimeout(meshtest.Timeout) == nil && nc.LastError() == nil
}

func TestLogin_RefusesAndLogsInvalidCredentials(t *testing.T) {
	f := start(t)
	valid := f.add(entry{})
	for cause, login := range map[string]nats.Option{
		"presented no user nkey": nats.UserInfo("alice", "secret"),
		"does not match":         nats.Nkey(valid.public, f.add(entry{}).sign),
		"not known":              f.add(entry{err: users.ErrUnknown}).login(),
		"revoked":                f.add(entry{err: users.ErrRevoked}).login(),
		"expired":                f.add(entry{err: users.ErrExpired}).login(),
	} {
		if _, err := f.connect(login); !errors.Is(err, nats.ErrAuthorization) || !f.hasLogged(cause) {
			t.Errorf("%s: got %v, want an authorization error and the cause in the log", cause, err)
		}
	}
	if !f.hasLogged("remote=127.0.0.1:") || f.hasLogged("secret") {
		t.Error("want the remote address in the log, and no password")
	}
}

func TestLogin_RefusesReplayedSignature(t *testing.T) {
	f := start(t)
	k := f.add(entry{})
	var signature []byte
	replay := nats.Nkey(k.public, func(nonce []byte) (_ []byte, err error) {
		if signature == nil {
			signature, err = k.sign(nonce)
		}
		return signature, err
	})
	f.mustConnect(replay)
	if _, err := f.connect(replay); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("got %v, want an authorization error", err)
	}
}

func TestLogin_AppliesPermissionsOfRole(t *testing.T) {
	f := start(t)
	nc := f.mustConnect(f.add(entry{}).login())
	if !maySubscribe(nc, "_INBOX_alice.x") || maySubscribe(nc, ">") {
		t.Errorf("got %v, want access to the user's inbox only", nc.LastError())
	}
}

func TestLogin_AdmitsOnlyOwnKeyUntilStoreIsOpen(t *testing.T) {
	f := listen(t)
	login, result := f.add(entry{}).login(), make(chan error, 1)
	go func() { _, err := f.connect(login); result <- err }()
	if nc := f.mustConnect(f.auth.OwnLogin()); !maySubscribe(nc, ">") {
		t.Errorf("own key: got %v, want full access", nc.LastError())
	}
	f.auth.Stop()
	if err := <-result; err == nil || errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("user: got %v, want a closed connection", err)
	}
}

// After authorization errors, a client library would stop reconnecting.
func TestLogin_StorageFailureClosesWithoutAuthorizationError(t *testing.T) {
	f := start(t)
	if _, err := f.connect(f.add(entry{err: errStorage}).login()); err == nil || errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("got %v, want a closed connection", err)
	}
}

func TestLogin_WaitsUntilNodeIsNoLongerIsolated(t *testing.T) {
	t.Parallel()
	f := start(t)
	k := f.add(entry{})
	f.change(k, entry{err: users.ErrIsolated, read: func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.entries[k.public] = entry{}
	}})
	f.mustConnect(k.login())
}

func TestStatusLogin_ConfirmsOnlyActualStateToKeyHolder(t *testing.T) {
	t.Parallel()
	f := start(t)
	revoked, expired := f.add(entry{err: users.ErrRevoked}), f.add(entry{err: users.ErrExpired})
	for name, k := range map[string]key{
		"valid": f.add(entry{}), "unknown": f.add(entry{err: users.ErrUnknown}), "expired": expired,
		"wrong signature": {public: revoked.public, sign: expired.sign},
	} {
		if _, err := f.connect(k.login(), nats.Token(natsauth.StatusRevoked)); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("%s: got %v, want an authorization error", name, err)
		}
	}
	own := f.mustConnect(f.auth.OwnLogin())
	published, err := own.SubscribeSync("x")
	must(t, errors.Join(err, own.FlushTimeout(meshtest.Timeout)))
	connections := []*nats.Conn{
		f.mustConnect(revoked.login(), nats.Token(natsauth.StatusRevoked)), f.mustConnect(expired.login(), nats.Token(natsauth.StatusExpired)),
	}
	for _, nc := range connections {
		if maySubscribe(nc, "_INBOX_alice.x") {
			t.Error("a status login could subscribe")
		}
		_ = nc.Publish("x", []byte("status")) // fails if the connection has already been closed
	}
	for _, nc := range connections {
		meshtest.Eventually(t, "the status connection is closed", nc.IsClosed)
	}
	must(t, own.Publish("x", []byte("own")))
	if m, err := published.NextMsg(meshtest.Timeout); err != nil || string(m.Data) != "own" {
		t.Errorf("got %v, %v; want no message from a status login", m, err)
	}
}

func TestSweep_DisconnectsRevokedKeyBeyondFirstPageOfConnections(t *testing.T) {
	t.Parallel()
	f := start(t)
	for range server.DefaultConnListSize { // connections that have not logged in count too
		conn, err := f.server.InProcessConn()
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = conn.Read(make([]byte, 4096)) // the greeting
		must(t, err)
	}
	k := f.add(entry{})
	kept, first, second := f.mustConnect(f.add(entry{}).login()), f.mustConnect(k.login()), f.mustConnect(k.login())
	f.change(k, entry{err: users.ErrRevoked})
	meshtest.Eventually(t, "both connections are closed", func() bool { return first.IsClosed() && second.IsClosed() })
	must(t, kept.FlushTimeout(meshtest.Timeout))
}

func TestSweep_DisconnectsLoginThatOverlapsRevocation(t *testing.T) {
	f := start(t)
	read, resume := make(chan struct{}), make(chan struct{})
	k := f.add(entry{read: func() { close(read); <-resume }})
	result := make(chan *nats.Conn)
	go func() { nc, _ := f.connect(k.login()); result <- nc }()
	<-read
	f.change(k, entry{err: users.ErrRevoked})
	meshtest.Eventually(t, "the sweep waits for the login", f.auth.IsSweepWaiting)
	close(resume)
	if nc := <-result; nc != nil {
		meshtest.Eventually(t, "the connection is closed", nc.IsClosed)
	}
}

func TestSweep_KeepsClientsDuringStorageFailureAndRetries(t *testing.T) {
	t.Parallel()
	f := start(t)
	k := f.add(entry{})
	nc := f.mustConnect(k.login())
	f.change(k, entry{err: errStorage})
	meshtest.Eventually(t, "the sweep has failed", func() bool { return f.hasLogged(errStorage.Error()) })
	must(t, nc.FlushTimeout(meshtest.Timeout))
	f.mu.Lock()
	f.entries[k.public] = entry{err: users.ErrRevoked}
	f.mu.Unlock()
	meshtest.Eventually(t, "the connection is closed without another change", nc.IsClosed)
}

func TestSweep_DisconnectsAtEndOfGracePeriod(t *testing.T) {
	f := start(t)
	k := f.add(entry{})
	nc, end := f.mustConnect(k.login()), time.Now().Add(100*time.Millisecond)
	f.change(k, entry{expires: end})
	meshtest.Eventually(t, "the connection is closed", nc.IsClosed)
	if early := time.Until(end); early > 0 {
		t.Errorf("the connection was closed %v before the end of the grace period", early)
	}
}

func TestLogin_EndsWhenCredentialExpires(t *testing.T) {
	f := start(t)
	nc, err := f.connect(f.add(entry{expires: time.Now().Add(100 * time.Millisecond)}).login())
	if err == nil { // on a busy machine, the login itself may take longer
		meshtest.Eventually(t, "the connection is closed", nc.IsClosed)
	}
}

func TestLogin_DoesNotEndEarlyIfSystemClockIsAhead(t *testing.T) {
	f := start(t)
	meshtime.Set(&meshtime.Anchor{Local: time.Now(), Mesh: time.Now().Add(-time.Hour)})
	defer meshtime.Set(nil)
	expires := meshtime.Now().Add(300 * time.Millisecond)
	if nc, err := f.connect(f.add(entry{expires: expires}).login()); err == nil {
		meshtest.Eventually(t, "the connection is closed", nc.IsClosed)
	}
	if early := meshtime.Until(expires); early > 0 {
		t.Errorf("the connection was closed %v before the credential expired", early)
	}
}
