package httpapi

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
)

// browse is like testAPI.expect for a request such as "GET /", whose path is not relative to the API.
func (a *testAPI) browse(request string, status int, fragment string, headers ...string) *httptest.ResponseRecorder {
	a.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(a.t.Context(), method, "http://localhost"+path, http.NoBody)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Add(pair[0], pair[1])
	}
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	if w.Code != status || !strings.Contains(w.Body.String(), fragment) {
		a.t.Fatalf("%s: got %d %s, want %d with %q", request, w.Code, w.Body, status, fragment)
	}
	return w
}

// securedAPIs returns two gateway instances with authentication, their users, and a token for each role.
func securedAPIs(t *testing.T) (first, second *testAPI, store *users.Store, tokens map[wire.Role]string) {
	t.Helper()
	nc := newTestAPI(t).nc
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if store, err = users.Open(t.Context(), js, nil); err != nil {
		t.Fatal(err)
	}
	tokens = map[wire.Role]string{producer: users.NewToken(), viewer: users.NewToken()}
	for role, token := range tokens {
		if _, err := store.Add(t.Context(), wire.UserAddRequest{Name: string(role), Role: role, Credential: wire.Credential{TokenHash: users.HashToken(token)}}); err != nil {
			t.Fatal(err)
		}
	}
	instance := func() *testAPI {
		return &testAPI{t, nc, NewServer(Options{Version: "v-test", Conn: nc, Users: users.NewRevocations(store, slog.New(slog.DiscardHandler)), Metrics: http.NotFoundHandler(), Logger: slog.New(slog.DiscardHandler)}).Handler}
	}
	return instance(), instance(), store, tokens
}

// logIn returns the headers of a new session: first the cookie, then the key.
func (a *testAPI) logIn(token string) []string {
	a.t.Helper()
	w := a.browse("POST "+sessionPath, http.StatusOK, "", "Authorization", "Bearer "+token)
	var info sessionInfo
	if err := json.Unmarshal(w.Body.Bytes(), &info); err != nil {
		a.t.Fatal(err)
	}
	cookie, _, _ := strings.Cut(w.Header().Get("Set-Cookie"), ";")
	return []string{"Cookie", cookie, console.KeyHeader, info.Key}
}

func TestConsoleLogin_WorksOnEveryGatewayUntilRevoked(t *testing.T) {
	a, other, store, tokens := securedAPIs(t)
	a.browse("GET /", http.StatusOK, "<title>Waybill")
	a.browse("GET "+sessionPath, http.StatusOK, `{"login_required":true}`)
	a.browse("POST "+sessionPath, http.StatusUnauthorized, "not known", "Authorization", "Bearer wrong")
	if w := a.browse("POST "+sessionPath, http.StatusForbidden, "requires viewer", "Authorization", "Bearer "+tokens[producer]); w.Header().Get("Set-Cookie") != "" {
		t.Errorf("got headers %v for a refused login, want no cookie", w.Header())
	}

	session := a.logIn(tokens[viewer])
	other.browse("GET "+sessionPath, http.StatusOK, `{"user":"viewer","role":"viewer","version":"v-test"}`, session...)
	other.expect("GET /ready", "", http.StatusOK, "", session...)
	other.expect("POST /executions/run/close", "", http.StatusForbidden, "requires producer", session...)
	other.browse("POST "+sessionPath, http.StatusUnauthorized, "", session...) // a session cannot renew itself

	if err := store.Remove(t.Context(), "viewer"); err != nil {
		t.Fatal(err)
	}
	other.expect("GET /ready", "", http.StatusUnauthorized, "revoked", session...)
}

func TestConsoleLogout_EndsSessionOnEveryGateway(t *testing.T) {
	a, other, _, tokens := securedAPIs(t)
	session, second := a.logIn(tokens[viewer]), a.logIn(tokens[viewer])
	name, _, _ := strings.Cut(session[1], "=")
	for range 2 {
		if got := a.browse("DELETE "+sessionPath, http.StatusNoContent, "", session...).Header().Get("Set-Cookie"); !strings.HasPrefix(got, name+"=;") || !strings.Contains(got, "Max-Age=0") {
			t.Errorf("logout: got Set-Cookie %q, want one that deletes %s", got, name)
		}
	}
	for _, gateway := range []*testAPI{a, other} { // other has never seen the session, as after a restart
		gateway.expect("GET /ready", "", http.StatusUnauthorized, "log in again", session...)
		gateway.expect("POST /executions/run/close", "", http.StatusUnauthorized, "log in again", session...)
		gateway.browse("GET "+sessionPath, http.StatusOK, `{"login_required":true}`, session...)
		gateway.expect("GET /ready", "", http.StatusOK, "", second...)
		gateway.expect("GET /ready", "", http.StatusOK, "", "Authorization", "Bearer "+tokens[viewer])
	}

	a.nc.Close()
	a.browse("DELETE "+sessionPath, http.StatusServiceUnavailable, "UNAVAILABLE", second...)
}

func TestConsoleSession_RefusesForgedRequests(t *testing.T) {
	a, _, _, tokens := securedAPIs(t)
	session := a.logIn(tokens[viewer])
	a.expect("GET /ready", "", http.StatusUnauthorized, "", session[:2]...) // browsers add the cookie on their own
	a.expect("GET /ready", "", http.StatusUnauthorized, "", session[2:]...)
	for _, site := range []string{"cross-site", "same-site"} {
		forged := append([]string{"Sec-Fetch-Site", site}, session...)
		a.expect("POST /executions/run/close", "", http.StatusForbidden, "cross-origin", forged...)
		a.browse("DELETE "+sessionPath, http.StatusForbidden, "cross-origin", forged...)
		a.browse("POST "+sessionPath, http.StatusForbidden, "cross-origin", "Sec-Fetch-Site", site, "Authorization", "Bearer "+tokens[viewer])
	}
}

func TestConsole_WithoutAuthenticationRefusesOtherOrigins(t *testing.T) {
	a := newTestAPI(t)
	meshtest.Reply(t, a.nc, clientwire.SubjectExecutionClose+"run", protocol.ExecutionStatus{})
	a.browse("GET "+sessionPath, http.StatusOK, `"can_modify":true`, console.KeyHeader, "left over from another mesh")
	a.browse("POST "+sessionPath, http.StatusBadRequest, "does not authenticate")
	a.browse("GET /console/missing.js", http.StatusNotFound, "NOT_FOUND")
	a.expect("POST /executions/run/close", "", http.StatusOK, "", "Sec-Fetch-Site", "same-origin", "Origin", "http://localhost")
	a.expect("POST /executions/run/close", "", http.StatusForbidden, "cross-origin", "Sec-Fetch-Site", "same-site")
	a.expect("POST /executions/run/close", "", http.StatusForbidden, "cross-origin", "Origin", "http://localhost:3000")
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://rebound.example/", http.NoBody))
	if w.Code != http.StatusForbidden {
		t.Errorf("another host name: got %d, want 403", w.Code)
	}
}
