package httpapi

import (
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// testAPI is the HTTP handler of a mesh whose services the test fakes on nc.
type testAPI struct {
	t       *testing.T
	nc      *nats.Conn
	handler http.Handler
}

func newTestAPI(t *testing.T) *testAPI {
	t.Helper()
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	server := NewServer(Options{Version: "test", Conn: nc, Metrics: http.NotFoundHandler(), Logger: slog.New(slog.DiscardHandler)})
	return &testAPI{t, nc, server.Handler}
}

// expect sends a request such as "GET /queues", with headers as name and value pairs, and checks
// the status and a fragment of the response body.
func (a *testAPI) expect(request, body string, status int, fragment string, headers ...string) *httptest.ResponseRecorder {
	a.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(a.t.Context(), method, "http://localhost"+apiPrefix+path, strings.NewReader(body))
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Add(pair[0], pair[1])
	}
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	if w.Code != status || !strings.Contains(w.Body.String(), fragment) {
		a.t.Fatalf("%s %s: got %d %s, want %d with %q", request, body, w.Code, w.Body, status, fragment)
	}
	if got := w.Header().Get("Content-Type"); status >= http.StatusBadRequest && got != problemJSON {
		a.t.Errorf("%s: got content type %q, want %q", request, got, problemJSON)
	}
	return w
}

func wantRequest[Q any](t *testing.T, requests <-chan Q, want Q) {
	t.Helper()
	select {
	case got := <-requests:
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got request %+v, want %+v", got, want)
		}
	default:
		t.Errorf("got no request, want %+v", want)
	}
}

func TestBulkOperations_RequireExactlyOneSelector(t *testing.T) {
	a := newTestAPI(t)
	for path, subject := range map[string]string{
		"/dead-letters/redrive": wire.OpDLQRedrive.Subject, "/dead-letters/discard": wire.OpDLQDiscard.Subject,
		"/delayed/release": wire.OpDelayedRelease.Subject, "/delayed/cancel": wire.OpDelayedCancel.Subject,
	} {
		// Operations on delayed messages use the same JSON fields, so the DLQ types serve for both.
		requests := meshtest.Record[wire.DLQOpRequest](t, a.nc, subject, wire.DLQOpReply{Count: 2})
		a.expect("POST "+path, `{}`, http.StatusBadRequest, "0 selectors")
		a.expect("POST "+path, `{"all": true, "topic": "t"}`, http.StatusBadRequest, "2 selectors")
		a.expect("POST "+path, `{"queue": "run/parse"}`, http.StatusOK, `"count":2`)
		wantRequest(t, requests, wire.DLQOpRequest{Queue: "/queue/run/parse", Actor: actorHTTP})
		a.expect("POST "+path, `{"all": true}`, http.StatusOK, `"count":2`)
		wantRequest(t, requests, wire.DLQOpRequest{All: true, Actor: actorHTTP})
	}
}

func TestEmptyResults_ReportUnknownNames(t *testing.T) {
	a := newTestAPI(t)
	for _, subject := range []string{wire.OpQueues.Subject, wire.OpDelayedQueues.Subject, wire.OpDLQQueues.Subject} {
		meshtest.Reply(t, a.nc, subject, wire.QueuesPage{Shards: []string{"shard-00"}, Total: 1})
	}
	for _, subject := range []string{wire.OpDLQList.Subject, wire.OpDelayedList.Subject, wire.OpDLQRedrive.Subject, wire.OpObservers.Subject, wire.OpQueueRemove.Subject} {
		meshtest.Reply(t, a.nc, subject, protocol.Empty{})
	}
	a.expect("GET /dead-letters", "", http.StatusOK, "")
	a.expect("GET /dead-letters?topic=typo", "", http.StatusNotFound, "unknown topic")
	a.expect("GET /delayed?queue=typo", "", http.StatusNotFound, "unknown queue")
	a.expect("POST /dead-letters/redrive", `{"topic": "typo"}`, http.StatusNotFound, "unknown topic")
	a.expect("GET /observers/t::@typo", "", http.StatusNotFound, "no observer")
	a.expect("DELETE /job-queues/typo", "", http.StatusNotFound, "not defined")
}

func TestErrors_AreProblemDetails(t *testing.T) {
	a := newTestAPI(t)
	a.expect("GET /workers", "", http.StatusServiceUnavailable, "UNAVAILABLE")
	a.expect("GET /workers?limit=0", "", http.StatusBadRequest, "query.limit")
	a.expect("GET /workers?typo=1", "", http.StatusBadRequest, "INVALID_ARGS")
	a.expect("GET /nowhere", "", http.StatusNotFound, "NOT_FOUND")
	a.expect("GET /x/../workers", "", http.StatusNotFound, "NOT_FOUND")
	a.expect("PUT /workers", "", http.StatusMethodNotAllowed, "allowed: GET")
	a.expect("OPTIONS /workers", "", http.StatusNoContent, "")
	if w := a.expect("POST /webhooks", `{"secret": "whsec_S3cret"}`, http.StatusBadRequest, "name"); strings.Contains(w.Body.String(), "S3cret") {
		t.Errorf("got %s, want a validation error without the secret", w.Body)
	}
	a.nc.Close()
	a.expect("GET /workers", "", http.StatusServiceUnavailable, "NATS is unreachable")
	a.expect("GET /ready", "", http.StatusOK, "NATS is not connected")
}

func TestPublish_RefusesAmbiguousHeaders(t *testing.T) {
	a := newTestAPI(t)
	const publish = "POST /topics/t/messages"
	a.expect(publish, "x", http.StatusBadRequest, "duplicate header", "Nats-Msg-Id", "1", "Nats-Msg-Id", "2")
	a.expect(publish, "x", http.StatusBadRequest, "duplicate header", "Content-Type", "a/b", "Waybill-Header-Content-Type", "c/d")
	a.expect(publish, "x", http.StatusBadRequest, "is empty", "Waybill-Group", "")
	a.expect(publish, "x", http.StatusBadRequest, "INVALID_ARGS", "Waybill-Deliver-At", "tomorrow")
}

func TestEnvelope_ConvertsToMessage(t *testing.T) {
	got, err := (&Envelope{Execution: "e", Route: "r", PayloadBase64: []byte{0}, DelayMs: math.MaxInt64, Group: "g", DedupID: "d"}).message()
	want := client.Message{To: client.Queue("e", "r"), Data: []byte{0}, Delay: 2 * protocol.MaxSchedule, Group: "g", DedupID: "d"}
	if err != nil || fmt.Sprintf("%#v", got) != fmt.Sprintf("%#v", want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	for _, e := range []Envelope{{Topic: "t", Route: "r"}, {Topic: "t", Payload: "a", PayloadBase64: []byte("b")}} {
		if _, err := e.message(); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: got %v, want INVALID_ARGS", e, err)
		}
	}
}

func TestErrors_DoNotRepeatRequestBody(t *testing.T) {
	a := newTestAPI(t)
	for _, body := range []string{
		`{"name": "w", "secret": "whsec_S3cret",}`,
		`{"name": "w", "secret": "whsec_S3cret", "url": "https://example.com/", "topic": "t", "concurrency": 1e30}`,
		`"whsec_S3cret"`,
	} {
		if w := a.expect("POST /webhooks", body, http.StatusBadRequest, "INVALID_ARGS"); strings.Contains(w.Body.String(), "S3cret") {
			t.Errorf("%s: got %s, want an error without the secret", body, w.Body)
		}
	}
}

// The probe needs no token, so its callers must not be able to multiply the load on the services.
func TestReadyz_SharesOneCheckAmongConcurrentRequests(t *testing.T) {
	a := newTestAPI(t)
	var checks atomic.Int64
	if _, err := a.nc.Subscribe(wire.OpReady.Subject, func(m *nats.Msg) { checks.Add(1); _ = m.Respond([]byte("{}")) }); err != nil {
		t.Fatal(err)
	}
	const probes = 200
	var wg sync.WaitGroup
	for range probes {
		wg.Go(func() {
			a.handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/readyz", http.NoBody))
		})
	}
	wg.Wait()
	if got := checks.Load(); got >= probes/2 {
		t.Errorf("got %d requests to the services for %d probes, want them to share one", got, probes)
	}
}

func TestDocs_WorkUnderPathPrefix(t *testing.T) {
	proxy := httptest.NewServer(http.StripPrefix("/mesh", newTestAPI(t).handler))
	defer proxy.Close()
	fetch := func(address string) string {
		t.Helper()
		response, err := proxy.Client().Get(address)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err != nil || response.StatusCode != http.StatusOK {
			t.Fatalf("%s: got status %d and error %v, want 200", address, response.StatusCode, err)
		}
		if policy := response.Header.Get("Content-Security-Policy"); strings.Contains(address, "/docs") && !strings.Contains(policy, "script-src 'self';") {
			t.Errorf("%s: got the content security policy %q, want one that permits only the gateway's scripts", address, policy)
		}
		return string(body)
	}
	page, _ := url.Parse(proxy.URL + "/mesh/docs/")
	links := regexp.MustCompile(`(?:href=|src=|new URL\()"([^"]+)"`).FindAllStringSubmatch(fetch(proxy.URL+"/mesh/docs")+fetch(page.String()+"start.js"), -1)
	var last string
	for _, link := range links {
		target, _ := page.Parse(link[1])
		last = fetch(target.String())
	}
	if want := `"servers":[{"url":"."}]`; !strings.Contains(last, want) {
		t.Errorf("got links %q, want the last to be an OpenAPI document with %s", links, want)
	}
}
