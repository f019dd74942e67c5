package httpapi

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
)

// lookupTimeout limits the lookup of a token in the user records.
const lookupTimeout = 5 * time.Second

// guard checks the Host header and the bearer token of each request before its body is read.
type guard struct {
	hosts       Hosts
	users       *users.Store // nil if the gateway does not authenticate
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
		var user *wire.User
		var err error
		switch path := r.URL.Path; {
		case path == "/healthz", path == "/readyz":
		case strings.HasPrefix(path, "/openapi"), path == "/docs", strings.HasPrefix(path, "/docs/"),
			path == "/", strings.HasPrefix(path, console.Prefix):
			err = g.hosts.check(r.Host)
		default:
			user, err = g.admit(r)
		}
		if err != nil {
			refuse(w, r, err)
			return
		}
		if user != nil {
			r = r.WithContext(mesh.WithUser(context.WithValue(r.Context(), callerKey{}, user), user.Name))
		}
		next.ServeHTTP(w, r)
	})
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

// admit checks the request's Host header and returns the user that its token or console session
// belongs to. The user is nil if the gateway does not authenticate.
func (g *guard) admit(r *http.Request) (*wire.User, error) {
	if err := g.hosts.check(r.Host); err != nil {
		return nil, err
	}
	token := bearerToken(r)
	if g.users != nil {
		if token == "" {
			var err error
			if token, err = console.SessionToken(r); err != nil {
				return nil, err
			}
		}
		return g.authenticate(r.Context(), token)
	}
	// Other credentials may be meant for a proxy in front of the gateway.
	if strings.HasPrefix(token, users.TokenPrefix) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs,
			"the request has a Waybill token, but this gateway does not authenticate and serves every caller: set auth in waybill.yaml, start waybill-gateway with --auth, or omit the token")
	}
	return nil, nil //nolint:nilnil // without authentication there is no user
}

// authenticate returns the user that a token belongs to. It returns UNAUTHENTICATED if the token is
// not valid, and UNAVAILABLE if the user records cannot be read.
func (g *guard) authenticate(ctx context.Context, token string) (*wire.User, error) {
	if token == "" {
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the request has no bearer token: send the header `Authorization: Bearer TOKEN` with the contents of the user's .token file")
	}
	if !g.isConnected(ctx) {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to verify the bearer token because NATS is unreachable: try again later")
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	user, _, err := g.users.Authenticate(ctx, users.HashToken(token))
	switch {
	case err == nil:
		return user, nil
	case errors.Is(err, users.ErrUnknown):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token is not known to this mesh: check the token and the gateway's address")
	case errors.Is(err, users.ErrExpired):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token has expired: an admin can issue a new one with `waybill user rotate`")
	case errors.Is(err, users.ErrRevoked):
		return nil, protocol.Errorf(protocol.CodeUnauthenticated, "the bearer token has been revoked: its user was removed or has new credentials")
	case !errors.Is(ctx.Err(), context.Canceled): // a client that disconnects cannot flood the log
		g.log.Warn("failed to verify a bearer token", "error", err)
	}
	return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to verify the bearer token because the user records are unavailable: try again later, or check the gateway's log")
}

// isViewer reports whether a request to a health probe, which protect does not check, may read the
// state of the mesh.
func (g *guard) isViewer(r *http.Request) bool {
	user, err := g.admit(r)
	return err == nil && (user == nil || access.Includes(user.Role, wire.RoleViewer))
}

// bearerToken returns the token in the request's Authorization header, or "" if there is none.
func bearerToken(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}
