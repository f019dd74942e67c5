// Package http_test tests the gateway over HTTP against a mesh in a separate process.
package http_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// httpClient does not follow redirects. It disables keep-alives, which the goroutine leak check
// would report.
var httpClient = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// response is a fully read HTTP response.
type response struct {
	status int
	header http.Header
	body   []byte
}

// call sends a request to the gateway. The headers are name and value pairs.
func call(t *testing.T, base, method, path, body string, headers ...string) response {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, base+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i+1 < len(headers); i += 2 {
		r.Header.Add(headers[i], headers[i+1])
	}
	if host := r.Header.Get("Host"); host != "" {
		r.Host = host
	}
	resp, err := httpClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response{resp.StatusCode, resp.Header, text}
}

// send is like call but sends a JSON body.
func send(t *testing.T, base, method, path string, document any) response {
	t.Helper()
	body, err := json.Marshal(document)
	if err != nil {
		t.Fatal(err)
	}
	return call(t, base, method, path, string(body), "Content-Type", "application/json")
}

// read checks the response status and decodes the JSON body.
func read[T any](t *testing.T, a response, status int) (document T) {
	t.Helper()
	if a.status != status {
		t.Fatalf("got status %d, want %d: %s", a.status, status, a.body)
	}
	if err := json.Unmarshal(a.body, &document); err != nil {
		t.Fatalf("%v in %s", err, a.body)
	}
	return document
}

// wantProblem checks that the response is an RFC 9457 problem with the given status and code, and
// reports whether it is.
func wantProblem(t *testing.T, a response, status int, code protocol.Code) bool {
	t.Helper()
	var p struct {
		Title  string        `json:"title"`
		Status int           `json:"status"`
		Code   protocol.Code `json:"code"`
		Detail string        `json:"detail"`
	}
	if err := json.Unmarshal(a.body, &p); err != nil {
		t.Fatalf("%v in %s", err, a.body)
	}
	ok := a.status == status && p.Status == status && p.Code == code && p.Title != "" && p.Detail != "" && a.header.Get("Content-Type") == "application/problem+json"
	if !ok {
		t.Errorf("got %d %s %s, want %d %s", a.status, a.header.Get("Content-Type"), a.body, status, code)
	}
	return ok
}

// deliveries starts a worker that acknowledges every message of a route and returns its deliveries.
func deliveries(t *testing.T, m *harness.Mesh, execution, route string) <-chan *client.Delivery {
	t.Helper()
	received := make(chan *client.Delivery, 100)
	_, err := m.Connect().Work(t.Context(), execution, route, func(_ context.Context, d *client.Delivery) error {
		received <- d
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return received
}
