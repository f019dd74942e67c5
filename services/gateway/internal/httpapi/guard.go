package httpapi

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
)

// lookupTimeout limits the lookup of a token in the user records.
const lookupTimeout = 5 * time.Second

// guard checks the Host header and the bearer token of each request before its body is read.
type guard struct {
	hosts       Hosts
	users       *users.Revocations // nil if the gateway does not authenticate
	isConnected connectionCheck
	log         *slog.Logger
}

// protect returns a handler that passes only admitted requests to next, and adds the authenticated
// user to their context. Every path needs a token, except for the health probes, the API
// documentation and the console's files and login. It also rejects cross-origin requests that modify
// state, based on Sec-Fetch-Site and Origin.
func (g *guard) protect(next http.Handler) http.Handler {
	origin := http.NewCrossOriginProtection()
	origin.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		WriteError(w, protocol.Errorf(protocol.CodeForbidden, "cross-origin requests that modify state are not allowed"))
	}))
	next = origin.Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("X-Frame-Options", "DENY")
		w.Header().Set("Cache-Control", "no-store")
		var grant *users.Grant
		var err error
		switch path := r.URL.Path; {
		case path == "/healthz", path == "/readyz":
		case strings.HasPrefix(path, "/openapi"), path == "/docs", strings.HasPrefix(path, "/docs/"),
			path == "/", strings.HasPrefix(path, console.Prefix):
			err = g.hosts.check(r.Host)
		default:
			grant, err = g.admit(r)
		}
		if err != nil {
			refuse(w, r, err)
			return
		}
		if grant != nil {
			ctx, done := whileGranted(r.Context(), grant)
			defer done()
			r = r.WithContext(ctx)
		}
		next.ServeHTTP(w, r)
	})
}

// whileGranted returns a context for a request of the grant's user. It ends when the token is revoked or expires, so that
// waiting and streaming requests do not outlast it. The caller must call done.
func whileGranted(ctx context.Context, grant *users.Grant) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(mesh.WithUser(context.WithValue(ctx, callerKey{}, grant.User), grant.User.Name))
	var watching sync.WaitGroup
	watching.Go(func() {
		if err := grant.AwaitEnd(ctx); err != nil {
			cancel(protocol.Errorf(protocol.CodeUnauthenticated, "the request was interrupted, and may have taken effect: %v", err))
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// revocationOf returns UNAUTHENTICATED if whileGranted has ended ctx.
func revocationOf(ctx context.Context) error {
	if cause := context.Cause(ctx); protocol.CodeOf(cause) == protocol.CodeUnauthenticated {
		return cause
	}
	return nil
}

// refuse responds to a request that was not admitted.
func refuse(w http.ResponseWriter, r *http.Request, err error) {
	if protocol.CodeOf(err) == protocol.CodeUnauthenticated {
		challenge := `Bearer realm="waybill"`
		if bearerToken(r) != "" {
			challenge += `, error="invalid_token"`
		}
		w.Header().Set("WWW-Authenticate", challenge)
	}
	if r.ContentLength != 0 {
		w.Header().Set("Connection", "close") // otherwise net/http reads the body before it responds
	}
	WriteError(w, err)
}

// admit checks the request's Host header and returns the grant of its token or console session.
// The grant is nil if the gateway does not authenticate.
func (g *guard) admit(r *http.Request) (*users.Grant, error) {
	if err := g.hosts.check(r.Host); err != nil {
		return nil, err
	}
	token := bearerToken(r)
	if g.users != nil {
		var session users.Session
		if token == "" {
			var err error
			if session, token, err = console.ReadSession(r); err != nil {
				return nil, err
			}
		}
		return g.authenticate(r.Context(), token, session)
	}
	// Other credentials may be meant for a proxy in front of the gateway.
	if strings.HasPrefix(token, users.TokenPrefix) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs,
			"the request has a Waybill token, but this gateway does not authenticate and serves every caller: set auth in waybill.yaml, start waybill-gateway with --auth, or omit the token")
	}
	return nil, nil //nolint:nilnil // without authentication there is no user
}

// authenticate returns the grant of a token. It returns UNAUTHENTICATED if the token or its
// session is not valid, and UNAVAILABLE if the user records cannot be read.
func (g *guard) authenticate(ctx context.Context, token string, session users.Session) (*users.Grant, error) {
	if token == "" {
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the request has no bearer token: send the header `Authorization: Bearer TOKEN` with the contents of the user's .token file")
	}
	if !g.isConnected(ctx) {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to verify the bearer token because NATS is unreachable: try again later")
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	grant, err := g.users.Authenticate(ctx, users.HashToken(token), session)
	switch {
	case err == nil:
		return grant, nil
	case errors.Is(err, users.ErrUnknown):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token is not known to this mesh: check the token and the gateway's address")
	case errors.Is(err, users.ErrExpired):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token has expired: an admin can issue a new one with `waybill user rotate`")
	case errors.Is(err, users.ErrRevoked):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token has been revoked: its user was removed or has new credentials")
	case errors.Is(err, users.ErrLoggedOut):
		return nil, console.ErrSessionEnded
	case errors.Is(err, users.ErrIsolated):
		return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to verify the bearer token because %v: send the request to another node, or start the offline nodes", err)
	case !errors.Is(ctx.Err(), context.Canceled): // a client that disconnects cannot flood the log
		g.log.Warn("failed to verify a bearer token", "error", err)
	}
	return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to verify the bearer token because the user records are unavailable: try again later, or check the gateway's log")
}

// isViewer reports whether a request to a health probe, which protect does not check, may read the
// state of the mesh.
func (g *guard) isViewer(r *http.Request) bool {
	grant, err := g.admit(r)
	return err == nil && (grant == nil || access.CheckRole(grant.User, wire.RoleViewer) == nil)
}

// bearerToken returns the token in the request's Authorization header, or "" if there is none.
func bearerToken(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return typed.TrimSecret(strings.TrimSpace(token))
}
