//go:build !no_pulsar

package pulsar

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// The first address reports a server error. The second redirects to a broker with another host name.
func TestAdmin_FailsOverAndKeepsTokenOnRedirect(t *testing.T) {
	t.Parallel()
	serve := func(h http.HandlerFunc) string {
		s := httptest.NewServer(h)
		t.Cleanup(s.Close)
		return strings.TrimPrefix(s.URL, "http://")
	}
	owner := serve(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%q", r.Header.Get("Authorization")) })
	stopping := serve(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	other := serve(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://"+strings.Replace(owner, "127.0.0.1", "localhost", 1)+r.URL.Path, http.StatusTemporaryRedirect)
	})
	d, err := New(driver.Config{Options: fmt.Appendf(nil, `{"url": "pulsar://token:T@h", "admin_url": "http://%s,%s"}`, stopping, other)})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close(t.Context())
	var got string
	if err := d.(*Broker).admin.do(t.Context(), http.MethodPut, "topic", earliest, &got); err != nil || got != "Bearer T" {
		t.Errorf("got %q, %v, want the token", got, err)
	}
}

func TestAdmin_RedirectsTokenOnlyToBrokersOverHTTPS(t *testing.T) {
	t.Parallel()
	for target, status := range map[string]int{
		"http://h/admin/v2/": http.StatusTemporaryRedirect, "https://sso/login": http.StatusTemporaryRedirect, "https://sso/admin/": http.StatusFound,
	} {
		first, next := httptest.NewRequest(http.MethodGet, "https://h", http.NoBody), httptest.NewRequest(http.MethodGet, target, http.NoBody)
		first.Header.Set("Authorization", "Bearer T")
		next.Header, next.Response = first.Header.Clone(), &http.Response{StatusCode: status}
		if err := forwardToken(next, []*http.Request{first}); err != nil || next.Header.Get("Authorization") != "" {
			t.Errorf("redirect %d to %s: got %v, %v, want no token", status, target, next.Header, err)
		}
	}
}
