package httpapi

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestHosts_FollowListAndMode(t *testing.T) {
	for _, c := range []struct {
		list             []string
		auth, insecure   bool
		allowed, refused string
	}{
		{allowed: "localhost:80 [::1] 127.0.0.2", refused: "waybill 10.0.0.1 *"},
		{insecure: true, allowed: "localhost 10.0.0.1:80 [fd00::1]:80", refused: "waybill:8000 10.0.0.1.example"},
		{auth: true, allowed: "waybill:8000 10.0.0.1"},
		{list: []string{"*"}, allowed: "waybill:8000"},
		{list: []string{"*.example"}, allowed: "a.example:8000", refused: "example a.b.example a.example.org"},
		{list: []string{"Waybill", "fd00:0::1"}, auth: true, insecure: true, allowed: "waybill:8000 WAYBILL. [fd00::1]:80 localhost", refused: "waybill.example 10.0.0.1"},
	} {
		hosts, err := NewHosts(c.list, c.auth, c.insecure)
		if err != nil {
			t.Fatal(err)
		}
		for host := range strings.FieldsSeq(c.allowed) {
			if err := hosts.check(host); err != nil {
				t.Errorf("%+v: %s: got %v, want nil", c, host, err)
			}
		}
		for host := range strings.FieldsSeq(c.refused) {
			if err := hosts.check(host); protocol.CodeOf(err) != protocol.CodeForbidden || !strings.Contains(err.Error(), "allowed_hosts") {
				t.Errorf("%+v: %s: got %v, want FORBIDDEN that names the setting", c, host, err)
			}
		}
	}
	for _, entry := range []string{"", "waybill:8000", "https://waybill", "a.*.example"} {
		if _, err := NewHosts([]string{entry}, false, false); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", entry, err)
		}
	}
}

func TestRegistration_RequiresRole(t *testing.T) {
	api := humago.New(http.NewServeMux(), huma.DefaultConfig("test", "1"))
	requireRoles(api, false)
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, "invalid role") {
			t.Errorf("got panic %s, want one about the role", got)
		}
	}()
	huma.Get(api, "/open", func(context.Context, *empty) (*empty, error) { return &empty{}, nil })
}

func TestToken_RefusedWithoutAuthentication(t *testing.T) {
	a := newTestAPI(t)
	meshtest.Reply(t, a.nc, wire.OpWorkers.Subject, wire.WorkersPage{})
	a.expect("GET /workers", "", http.StatusBadRequest, "does not authenticate", "Authorization", "Bearer "+users.NewToken())
	a.expect("GET /workers", "", http.StatusOK, "", "Authorization", "Bearer for-a-proxy")
}

// unreadBody is a request body that fails the test if it is read.
type unreadBody struct{ t *testing.T }

func (b unreadBody) Read([]byte) (int, error) {
	b.t.Error("the body of a refused request was read")
	return 0, http.ErrBodyReadAfterClose
}

func TestRefusals_PrecedeBodyAndFailClosed(t *testing.T) {
	a := newTestAPI(t)
	js, err := jetstream.New(a.nc)
	if err != nil {
		t.Fatal(err)
	}
	store, err := users.Open(t.Context(), js, nil)
	if err != nil {
		t.Fatal(err)
	}
	token := users.NewToken()
	if _, err := store.Add(t.Context(), wire.UserAddRequest{Name: "v", Role: viewer, Credential: wire.Credential{TokenHash: users.HashToken(token)}}); err != nil {
		t.Fatal(err)
	}
	handler := NewServer(Options{Conn: a.nc, Users: users.NewRevocations(store, slog.New(slog.DiscardHandler)), Metrics: http.NotFoundHandler(), Logger: slog.New(slog.DiscardHandler)}).Handler
	expect := func(token string, want int) {
		t.Helper()
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/api/v1/topics/t/messages", unreadBody{t})
		r.Header.Set("Authorization", "bearer "+token)
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("got %d %s, want %d", w.Code, w.Body, want)
		}
	}
	expect("wrong", http.StatusUnauthorized)
	expect(token, http.StatusForbidden)
	if err := js.DeleteKeyValue(t.Context(), users.Bucket); err != nil {
		t.Fatal(err)
	}
	expect(token, http.StatusServiceUnavailable)
	a.nc.Close()
	expect(token, http.StatusServiceUnavailable)
}
