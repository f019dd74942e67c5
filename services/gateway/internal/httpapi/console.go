package httpapi

import (
	"context"
	"net/http"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
)

// sessionPath is where the console reads, starts and ends its session. It is not part of the API.
const sessionPath = console.Prefix + "session"

// sessionInfo describes the gateway and the caller to the console.
type sessionInfo struct {
	// LoginRequired is true if the caller must log in first. All other fields are then empty.
	LoginRequired bool              `json:"login_required,omitempty"`
	User          string            `json:"user,omitempty"` // empty if the gateway does not authenticate
	Role          wire.Role         `json:"role,omitempty"`
	CanModify     bool              `json:"can_modify,omitempty"`
	Applications  wire.Applications `json:"applications,omitempty"` // set for a restricted operator
	Version       string            `json:"version,omitempty"`
	TraceURL      string            `json:"trace_url,omitempty"`
	Key           string            `json:"key,omitempty"` // only in the response to a login
}

// sessionAPI handles the console's requests to sessionPath. The guard does not authenticate them.
type sessionAPI struct {
	guard             *guard
	version, traceURL string
}

// addConsole registers the console's files and its session endpoint on mux.
func addConsole(mux *http.ServeMux, o Options, g *guard) {
	files := console.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { WriteError(w, pathNotFoundError(r)) }))
	mux.Handle("GET /{$}", files)
	mux.Handle("GET "+console.Prefix, files)
	s := &sessionAPI{guard: g, version: o.Version, traceURL: o.TraceURL}
	mux.HandleFunc("GET "+sessionPath, s.show)
	mux.HandleFunc("POST "+sessionPath, s.login)
	mux.HandleFunc("DELETE "+sessionPath, s.logout)
}

func (s *sessionAPI) show(w http.ResponseWriter, r *http.Request) {
	info, err := s.describeCaller(r)
	switch {
	case protocol.CodeOf(err) == protocol.CodeUnauthenticated:
		writeJSON(w, http.StatusOK, plainJSON, sessionInfo{LoginRequired: true})
	case err != nil:
		WriteError(w, err)
	default:
		writeJSON(w, http.StatusOK, plainJSON, info)
	}
}

// login exchanges the request's bearer token for a session. It does not accept a session instead of the
// token, so that a session cannot extend itself.
func (s *sessionAPI) login(w http.ResponseWriter, r *http.Request) {
	if s.guard.users == nil {
		refuse(w, r, protocol.Errorf(protocol.CodeInvalidArgs, "this gateway does not authenticate: open the console without logging in"))
		return
	}
	r = r.Clone(r.Context())
	r.Header.Del(console.KeyHeader)
	info, err := s.describeCaller(r)
	if err == nil {
		info.Key, err = console.StartSession(w, bearerToken(r))
	}
	if err != nil {
		refuse(w, r, err)
		return
	}
	writeJSON(w, http.StatusOK, plainJSON, info)
}

// logout ends the request's session, and succeeds if it has already ended. It deletes the cookie even if it fails.
func (s *sessionAPI) logout(w http.ResponseWriter, r *http.Request) {
	console.DeleteCookie(w, r)
	r = r.Clone(context.WithoutCancel(r.Context())) // the user may close the tab at once
	r.Header.Del("Authorization")
	grant, err := s.guard.admit(r)
	if grant != nil {
		ctx, cancel := context.WithTimeout(r.Context(), lookupTimeout)
		defer cancel()
		err = grant.LogOut(ctx)
	}
	if code := protocol.CodeOf(err); err != nil && code != protocol.CodeUnauthenticated && code != protocol.CodeNotFound {
		WriteError(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// describeCaller authenticates a request. It returns FORBIDDEN if the user may not read the state of
// the mesh.
func (s *sessionAPI) describeCaller(r *http.Request) (sessionInfo, error) {
	info := sessionInfo{CanModify: true, Version: s.version, TraceURL: s.traceURL}
	grant, err := s.guard.admit(r)
	if err != nil || grant == nil {
		return info, err
	}
	user := grant.User
	info.User, info.Role, info.CanModify = user.Name, user.Role, access.Includes(user.Role, operator)
	info.Applications = access.ConfinementOf(user)
	return info, access.Rule{Role: viewer, PerApplication: true}.Check(user)
}
