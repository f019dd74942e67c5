// Package natslogin authenticates the clients of the embedded NATS server against the mesh's users,
// and disconnects clients whose credentials are revoked or expire.
package natslogin

import (
	"context"
	"encoding/base64"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

const (
	// lookupTimeout limits one lookup of a key, including the wait for Start.
	lookupTimeout = 10 * time.Second
	// isolatedRetryInterval is how often a lookup is repeated while the node is cut off from its cluster.
	isolatedRetryInterval = 250 * time.Millisecond
	// statusLifetime is how long a connection lasts that only reports the state of a key.
	statusLifetime = 1500 * time.Millisecond
	// systemToken selects the system account for a login with the process's own key. It is not secret.
	systemToken = "system"
)

var (
	errNoKey     = errors.New("the client presented no user nkey")
	errSignature = errors.New("the signature does not match the nkey")
	errNotOpen   = errors.New("the user store is not open, because the server is starting or stopping")
)

// Store is the part of *users.Store that an Authenticator uses.
type Store interface {
	Authenticate(ctx context.Context, key string) (*wire.User, wire.Credential, error)
	Watch(ctx context.Context, changed func(), onError func(error))
}

// Authenticator implements server.Authentication. The user store is kept in the server itself, so
// the order of calls is New, Configure, Attach, and then, once the server runs, Start and Stop.
type Authenticator struct {
	// RealAddress converts the address at which the server sees a client to the one to log. By
	// default it returns its argument. Replace it before the server starts if clients are relayed.
	RealAddress func(seen net.Addr) net.Addr
	// CloseRelay ends the relay, if any, of the client that the server sees at an address. Set it before the server starts.
	CloseRelay func(seen string)

	log      *slog.Logger
	refusals *slog.Logger // rate-limited
	// ownKey has full access. It exists only in this process's memory.
	ownKey    nkeys.KeyPair
	ownPublic string
	server    *server.Server

	started chan struct{} // closed after store is set
	store   Store

	// admitting is read-locked by each login from its lookup until it is in sessions. A sweep locks
	// it to list the sessions, and so includes every login that read a user before it was changed.
	admitting sync.RWMutex
	sessions  sync.Map // connection id (uint64) to *session

	connections connectionCounts

	running context.Context //nolint:containedctx // the server calls Check without a context
	stop    context.CancelFunc
	workers sync.WaitGroup
}

// New returns an Authenticator that admits only OwnLogin until Start is called. It logs refused
// logins to log, at a limited rate.
func New(log *slog.Logger) (*Authenticator, error) {
	key, err := nkeys.CreateUser()
	if err != nil {
		return nil, err
	}
	public, err := key.PublicKey()
	if err != nil {
		return nil, err
	}
	a := &Authenticator{log: log, refusals: logthrottle.New(log), ownKey: key, ownPublic: public, started: make(chan struct{})}
	a.connections.byUser = map[string]map[uint64]struct{}{}
	a.connections.isOpen = func(id uint64) bool { return a.server.GetClient(id) != nil }
	a.RealAddress, a.CloseRelay = func(seen net.Addr) net.Addr { return seen }, func(string) {}
	a.running, a.stop = context.WithCancel(context.Background())
	return a, nil
}

// Configure makes a server with the options o authenticate its clients with a, and limits each
// connection to MaxSubscriptions.
func (a *Authenticator) Configure(o *server.Options) {
	o.CustomClientAuthentication, o.AlwaysEnableNonce, o.MaxSubs = a, true, MaxSubscriptions
}

// Attach sets the server whose clients a may disconnect. Call it before the server starts.
func (a *Authenticator) Attach(s *server.Server) { a.server = s }

// OwnLogin returns the option with which components of this process log in, with full access.
func (a *Authenticator) OwnLogin() nats.Option { return nats.Nkey(a.ownPublic, a.ownKey.Sign) }

// OwnKey returns the public key of OwnLogin and SystemLogin.
func (a *Authenticator) OwnKey() string { return a.ownPublic }

// IsAdmitted reports whether the client with the given connection id has logged in as a user.
func (a *Authenticator) IsAdmitted(id uint64) bool {
	_, ok := a.sessions.Load(id)
	return ok
}

// SystemLogin returns the option with which this process logs in to the NATS system account.
func (a *Authenticator) SystemLogin() nats.Option {
	return func(o *nats.Options) error {
		o.Token = systemToken
		return a.OwnLogin()(o)
	}
}

// Start admits the users in store, including those whose logins are waiting, and begins to
// disconnect clients whose keys become invalid. It must be called only once.
func (a *Authenticator) Start(store Store) {
	a.store = store
	close(a.started)
	changed := make(chan struct{}, 1)
	a.workers.Go(func() { a.runSweeps(changed) })
	a.workers.Go(a.runUnreadChecks)
	a.workers.Go(func() {
		store.Watch(a.running, func() { mesh.Notify(changed) }, func(err error) { a.log.Warn("failed to watch the users; revocations may be delayed", "error", err) })
	})
}

// Stop ends the logins in progress and waits for the goroutines of Start. No user can log in
// afterwards.
func (a *Authenticator) Stop() {
	a.stop()
	a.workers.Wait()
}

// Check reports whether a client may connect, and sets its permissions. The server calls it on the
// client's own goroutine and processes no other input from that client in the meantime.
func (a *Authenticator) Check(c server.ClientAuthentication) bool {
	options := c.GetOpts()
	if err := verify(options, c.GetNonce()); err != nil {
		return a.refuse(c, "", err)
	}
	switch {
	case options.Nkey == a.ownPublic && options.Token == systemToken:
		c.RegisterUser(&server.User{Account: a.server.SystemAccount()})
		return true
	case options.Nkey == a.ownPublic:
		c.RegisterUser(&server.User{})
		return true
	case options.Token == natsauth.StatusRevoked:
		return a.reportStatus(c, users.ErrRevoked)
	case options.Token == natsauth.StatusExpired:
		return a.reportStatus(c, users.ErrExpired)
	case options.Token == natsauth.StatusConnectionLimit:
		return a.reportStatus(c, errConnectionLimit)
	default:
		return a.admit(c)
	}
}

// verify returns an error unless the client has signed the nonce with the user nkey that it names.
func verify(options *server.ClientOpts, nonce []byte) error {
	key, err := nkeys.FromPublicKey(options.Nkey)
	if err != nil || !nkeys.IsValidPublicUserKey(options.Nkey) {
		return errNoKey
	}
	signature, err := base64.RawURLEncoding.DecodeString(options.Sig)
	if err != nil { // nats-server accepts both encodings, and client libraries use both
		signature, err = base64.StdEncoding.DecodeString(options.Sig)
	}
	if err != nil || len(nonce) == 0 || key.Verify(nonce, signature) != nil {
		return errSignature
	}
	return nil
}

func (a *Authenticator) admit(c server.ClientAuthentication) bool {
	a.admitting.RLock()
	defer a.admitting.RUnlock()
	key := c.GetOpts().Nkey
	user, credential, err := a.lookUp(key)
	if err == nil && !a.connections.add(user, c.GetID()) {
		err = errConnectionLimit
	}
	if err != nil {
		return a.refuse(c, key, err)
	}
	p, deadline := access.PermissionsOf(user), credential.Expires
	if !deadline.IsZero() {
		deadline = time.Now().Add(meshtime.Until(deadline)) // NATS compares it with the system clock
	}
	c.RegisterUser(&server.User{
		Username: user.Name, ConnectionDeadline: deadline,
		Permissions: &server.Permissions{
			Publish:   &server.SubjectPermission{Allow: p.Publish.Allow, Deny: p.Publish.Deny},
			Subscribe: &server.SubjectPermission{Allow: p.Subscribe.Allow, Deny: p.Subscribe.Deny},
		},
	})
	a.sessions.Store(c.GetID(), &session{id: c.GetID(), user: user.Name, key: key, expires: credential.Expires})
	return true
}

// reportStatus accepts the login only if an ordinary login would fail with state. NATS gives no
// reason for a refused login, so this is how the holder of a key learns why it does not work. The
// connection can use no subject and is closed shortly.
func (a *Authenticator) reportStatus(c server.ClientAuthentication, state error) bool {
	user, _, err := a.lookUp(c.GetOpts().Nkey)
	if err == nil && a.connections.isFull(user) {
		err = errConnectionLimit
	}
	if !errors.Is(err, state) {
		return false // not logged, because it follows a refused login that was
	}
	nothing := &server.SubjectPermission{Deny: []string{">"}}
	c.RegisterUser(&server.User{
		Permissions: &server.Permissions{Publish: nothing, Subscribe: nothing}, ConnectionDeadline: time.Now().Add(statusLifetime),
	})
	return true
}

// refuse logs a refused login and returns false. key is empty unless the client has proved that it
// holds the key: an unverified value could be a secret that was sent by mistake.
func (a *Authenticator) refuse(c server.ClientAuthentication, key string, cause error) bool {
	a.refusals.Warn("refused a NATS login", "remote", a.RealAddress(c.RemoteAddress()), "key", key, "error", cause)
	if key != "" && !isInvalid(cause) && !errors.Is(cause, errConnectionLimit) {
		// The key may be valid. Client libraries stop reconnecting after repeated authorization
		// errors, so close the connection before the server sends one.
		_ = a.server.DisconnectClientByID(c.GetID()) // fails only if it is already closed
	}
	return false
}

// lookUp returns the user of a public key. It waits for Start, and for the end of the node's isolation. A client
// treats a slow login as a temporary failure, but may take a closed connection for a refusal of its certificate.
func (a *Authenticator) lookUp(key string) (*wire.User, wire.Credential, error) {
	ctx, cancel := context.WithTimeout(a.running, lookupTimeout)
	defer cancel()
	select {
	case <-a.started:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return nil, wire.Credential{}, errNotOpen
	}
	for {
		user, credential, err := a.store.Authenticate(ctx, key)
		if !errors.Is(err, users.ErrIsolated) || !mesh.Sleep(ctx, isolatedRetryInterval) {
			return user, credential, err
		}
	}
}

// isInvalid reports whether err is a definite result about a key, as opposed to a storage failure.
func isInvalid(err error) bool {
	return errors.Is(err, users.ErrUnknown) || errors.Is(err, users.ErrRevoked) || errors.Is(err, users.ErrExpired)
}
