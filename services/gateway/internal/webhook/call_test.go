package webhook

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/internal/egress"
)

func TestHandlerResult_SnoozesOnRequest(t *testing.T) {
	for after, want := range map[string]time.Duration{"7": 7 * time.Second, "": time.Second} {
		resp := &http.Response{StatusCode: http.StatusTooManyRequests, Header: http.Header{"Retry-After": {after}, "Waybill-Outcome": {"snoozed"}}}
		if got := handlerResult("hook", resp, nil, time.Now()); !errors.Is(got, client.Snooze(want)) {
			t.Errorf("Retry-After %q: got %v, want a snooze of %v", after, got, want)
		}
	}
}

func TestHandlerResult_MapsStatusAndRetryAfter(t *testing.T) {
	failure := errors.New("webhook w returned status: body")
	// The results are compared by structure, because the SDK does not export their types or delays.
	for status, want := range map[int]any{
		200: nil, 299: nil, 302: failure, 400: client.Reject(failure),
		408: client.RetryAfter(failure, 7*time.Second), 429: client.RetryAfter(failure, 7*time.Second), 500: client.RetryAfter(failure, 7*time.Second),
	} {
		resp := &http.Response{StatusCode: status, Status: "status", Header: http.Header{"Retry-After": {"7"}}}
		if got := handlerResult("w", resp, []byte(" body\n"), time.Now()); !reflect.DeepEqual(got, want) {
			t.Errorf("status %d: got %#v, want %#v", status, got, want)
		}
	}
}

func TestOutcomeOf_RejectsOnlyForTheMessage(t *testing.T) {
	for status := 200; status < 600; status++ {
		byStatus := protocol.Failed
		if status < 300 {
			byStatus = protocol.Acknowledged
		} else if slices.Contains([]int{400, 413, 415, 422}, status) {
			byStatus = protocol.Rejected
		}
		for header, want := range map[string]protocol.Outcome{
			"": byStatus, "acknowledged": byStatus, "rejected": protocol.Rejected, "Rejected": protocol.Rejected,
			"snoozed": protocol.Snoozed, "failed": protocol.Failed, "reject": protocol.Failed,
		} {
			if got := outcomeOf(&http.Response{StatusCode: status, Header: http.Header{"Waybill-Outcome": {header}}}); got != want {
				t.Errorf("status %d with Waybill-Outcome %q: got %s, want %s", status, header, got, want)
			}
		}
	}
}

func TestNewRequest_LabelsJSON(t *testing.T) {
	for _, c := range []struct{ payload, published, want string }{
		{`{"total": 500}`, "", "application/json"},
		{"\uFEFF[1]\n", "", "application/json"},
		{`{"total": 500}`, "text/plain", "text/plain"},
		{`{"total": 500`, "", "application/octet-stream"},
		{"", "", "application/octet-stream"},
	} {
		m := message{&client.Delivery{Data: []byte(c.payload)}, map[string]string{"Content-Type": c.published}}
		r, err := newRequest(t.Context(), new(record), []signingKey{{Secret: secretA}}, m, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		if body, _ := io.ReadAll(r.Body); r.Header.Get("Content-Type") != c.want || string(body) != c.payload {
			t.Errorf("%+v: got %q of type %q, want the unchanged payload", c, body, r.Header.Get("Content-Type"))
		}
	}
}

func TestCall_DeniedTargetIsNotDialedThroughProxy(t *testing.T) {
	t.Setenv("HTTP_PROXY", "http://198.51.100.1:3128")
	httpClient := newHTTPClient(newPolicy(t, egress.Options{
		Deny: []string{"203.0.113.0/24"},
		Dial: func(_ context.Context, _, address string) (net.Conn, error) {
			return nil, errors.New("dialed " + address)
		},
	}))
	c := caller{httpClient: httpClient, onCall: func(string, protocol.Outcome) {}}
	rec := &record{Keys: []signingKey{{Secret: secretA}}}
	rec.URL = "http://host/hook"
	if got := fmt.Sprint(c.call(t.Context(), rec, message{Delivery: &client.Delivery{}})); !strings.Contains(got, "webhook_deny") {
		t.Errorf("got %q, want an error that names webhook_deny", got)
	}
}

func TestMaskEcho_MasksTokenOnItsOwnAndAtEndOfExcerpt(t *testing.T) {
	for _, body := range []string{"invalid token S3cretToken", strings.Repeat(" ", maxExcerptBytes-6) + "S3cretToken"} {
		got := maskEcho([]byte(body), &url.URL{RawQuery: "token=S3cretToken"})
		if strings.Contains(string(got), "S3") || len(got) > maxExcerptBytes {
			t.Errorf("got %q, want at most %d bytes without the token", got, maxExcerptBytes)
		}
	}
}

func TestMaskEcho_MasksShortTokenInPath(t *testing.T) {
	got := maskEcho([]byte("no route /in/S3cret: unknown key S3cret"), &url.URL{Path: "/in/S3cret"})
	if want := "no route /xxxxx: unknown key xxxxx"; string(got) != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCall_SignsAndHidesURL(t *testing.T) {
	requests := make(chan *http.Request, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r
		http.Redirect(w, r, "/elsewhere", http.StatusTemporaryRedirect)
		_, _ = io.WriteString(w, "moved from /hook?token=S3cret")
	}))
	defer server.Close()
	var results []protocol.Outcome
	c := caller{httpClient: newHTTPClient(newPolicy(t, egress.Options{})), onCall: func(_ string, r protocol.Outcome) { results = append(results, r) }}
	rec := &record{Keys: []signingKey{{Secret: secretA}}}
	rec.Name, rec.URL = "w", server.URL+"/hook?token=S3cret"
	m := message{
		&client.Delivery{ID: "id", Topic: "orders", Attempt: 2, Data: []byte("data")},
		map[string]string{"kind": "k", protocol.HeaderCorrelation: "c"},
	}
	wantFailure := func(ctx context.Context, fragment string) {
		t.Helper()
		if got := fmt.Sprint(c.call(ctx, rec, m)); !strings.Contains(got, fragment) || strings.Contains(got, "S3cret") {
			t.Errorf("got %q, want %q without the token", got, fragment)
		}
	}

	wantFailure(t.Context(), "307 Temporary Redirect: moved from")
	if len(requests) != 1 {
		t.Fatalf("got %d requests, want 1 because redirects are not followed", len(requests))
	}
	headers := (<-requests).Header
	seconds, _ := strconv.ParseInt(headers.Get("Webhook-Timestamp"), 10, 64)
	signature, _ := signatures(rec.Keys, m.ID, time.Unix(seconds, 0), m.Data)
	for name, want := range map[string]string{
		"Webhook-Signature": signature, "Webhook-Id": "id", protocol.HeaderAttempt: "2", protocol.HeaderGeneration: "",
		"Waybill-Topic": "orders", "Content-Type": "application/octet-stream",
		HeaderPrefix + "kind": "k", protocol.HeaderCorrelation: "c", HeaderPrefix + protocol.HeaderCorrelation: "",
	} {
		if got := headers.Get(name); got != want {
			t.Errorf("header %s: got %q, want %q", name, got, want)
		}
	}

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	wantFailure(canceled, "canceled")
	m.Group = "a\x00"
	wantFailure(t.Context(), "control character")
	if want := []protocol.Outcome{protocol.Failed, protocol.Cancelled}; !slices.Equal(results, want) {
		t.Errorf("got results %v, want %v", results, want)
	}
}

func TestCall_HidesTokensThatServerRepeats(t *testing.T) {
	const target = "http://host/hook/S3cretS3cretS3cretS3cret?token=S3cret%2Bvalue"
	for name, response := range map[string]string{
		"path segment":  "HTTP/1.1 404 Not Found\r\n\r\nno hook S3cretS3cretS3cretS3cret",
		"encoded value": "HTTP/1.1 403 Forbidden\r\n\r\ninvalid token S3cret%2Bvalue",
		"status line":   "HTTP/1.1 403 invalid token S3cret+value\r\n\r\n",
		"redirect":      "HTTP/1.1 302 Found\r\nLocation: /%zz?token=S3cret%2Bvalue\r\n\r\n",
		"echo":          "POST /hook/S3cretS3cretS3cretS3cret\r\n\r\n",
	} {
		var served sync.WaitGroup
		transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			served.Go(func() {
				defer server.Close()
				if _, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
					_, _ = io.WriteString(server, response)
				}
			})
			return client, nil
		}}
		c := caller{httpClient: &http.Client{Transport: transport}, onCall: func(string, protocol.Outcome) {}}
		rec := &record{Keys: []signingKey{{Secret: secretA}}}
		rec.URL = target
		if err := c.call(t.Context(), rec, message{Delivery: &client.Delivery{}}); err == nil || strings.Contains(err.Error(), "S3cret") {
			t.Errorf("%s: got %v, want an error without the token", name, err)
		}
		served.Wait()
	}
}

func TestCall_HandsBackBlobReference(t *testing.T) {
	m := message{Delivery: &client.Delivery{Data: []byte(`{"$waybill_blob":{"sha256":"00","size":1}}`)}}
	if got, want := any(new(caller).call(t.Context(), new(record), m)), client.Incompatible(blobref.ErrUnreadable); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
