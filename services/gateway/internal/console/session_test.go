package console

import (
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const testToken = "wbt_secret"

func startSession(t *testing.T) (key string, cookie *http.Cookie) {
	t.Helper()
	w := httptest.NewRecorder()
	key, err := StartSession(w, testToken)
	if err != nil {
		t.Fatal(err)
	}
	if cookie, err = http.ParseSetCookie(w.Header().Get("Set-Cookie")); err != nil {
		t.Fatal(err)
	}
	return key, cookie
}

func tokenOf(t *testing.T, key, name, value string) (string, error) {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", http.NoBody)
	r.Header.Set(KeyHeader, key)
	r.Header.Set("Cookie", name+"="+value)
	_, token, err := ReadSession(r)
	return token, err
}

func TestSession_CookieIsProtectedAndHidesToken(t *testing.T) {
	_, c := startSession(t)
	if !c.HttpOnly || !c.Secure || c.SameSite != http.SameSiteStrictMode || c.Path != "/" || !strings.HasPrefix(c.Name, "__Host-") {
		t.Errorf("got cookie %v, want a __Host- cookie that is HttpOnly, Secure and SameSite=Strict", c)
	}
	if sealed, err := base64.RawURLEncoding.DecodeString(c.Value); err != nil || strings.Contains(string(sealed), testToken) {
		t.Errorf("got cookie value %q, %v, want an encrypted token", sealed, err)
	}
}

func TestSession_NeedsMatchingKeyAndCookie(t *testing.T) {
	key, c := startSession(t)
	otherKey, other := startSession(t)
	if got, err := tokenOf(t, key, c.Name, c.Value); got != testToken || err != nil {
		t.Errorf("both halves: got %q, %v, want the token", got, err)
	}
	if got, err := tokenOf(t, "", c.Name, c.Value); got != "" || err != nil {
		t.Errorf("only the cookie: got %q, %v, want no session", got, err)
	}
	for name, request := range map[string][3]string{
		"only the key":     {key, "unrelated", "1"},
		"another key":      {otherKey, other.Name, c.Value},
		"truncated cookie": {key, c.Name, c.Value[:len(c.Value)-4]},
		"short cookie":     {key, c.Name, "AA"},
		"malformed cookie": {key, c.Name, "!"},
	} {
		if got, err := tokenOf(t, request[0], request[1], request[2]); got != "" || protocol.CodeOf(err) != protocol.CodeUnauthenticated {
			t.Errorf("%s: got %q, %v, want UNAUTHENTICATED", name, got, err)
		}
	}
}

func TestSession_Expires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key, c := startSession(t)
		<-time.After(SessionLifetime - time.Second)
		if _, err := tokenOf(t, key, c.Name, c.Value); err != nil {
			t.Errorf("before the expiry: got %v, want nil", err)
		}
		<-time.After(time.Second)
		if _, err := tokenOf(t, key, c.Name, c.Value); protocol.CodeOf(err) != protocol.CodeUnauthenticated {
			t.Errorf("at the expiry: got %v, want UNAUTHENTICATED", err)
		}
	})
}
