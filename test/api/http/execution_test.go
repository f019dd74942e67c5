package http_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestExecutionStatus_WaitsForOwnExecution(t *testing.T) {
	g := startSecured(t)
	const status = "GET " + api + "/executions/A/status"
	g.expect("producer-a", "GET "+api+"/executions/B/status", "", http.StatusForbidden, "")
	g.expect("producer-a", status+"?wait_ms=25000", "", http.StatusNotFound, "never had a message")
	g.expect("producer-a", status+"?wait_ms=25001", "", http.StatusBadRequest, "wait_ms")
	g.expect("producer-a", "POST "+api+"/queues/A/r/messages", "x", http.StatusOK, "")
	g.expect("viewer", status+"?wait_ms=50", "", http.StatusOK, "has no consumer")
	_, err := g.sdk.Work(t.Context(), "A", "r", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("invalid")) })
	mustSucceed(t, err)
	g.expect("producer-a", status+"?wait_ms=25000", "", http.StatusOK, `"finished":true`)
	got := read[protocol.ExecutionStatus](t, g.as("producer-a", status, ""), http.StatusOK)
	if len(got.Routes) != 1 || got.Routes[0].Route != "r" || got.Routes[0].Dead != 1 {
		t.Errorf("got routes %+v, want one dead letter in r", got.Routes)
	}
}

func TestExecution_ProducerClosesAndCancelsOnlyItsOwn(t *testing.T) {
	g := startSecured(t)
	const post = "POST " + api + "/executions/"
	g.expect("producer-a", post+"B/close", "", http.StatusForbidden, "may not use")
	g.expect("producer-a", post+"B/cancel", "", http.StatusForbidden, "may not use")
	for _, job := range []string{`"queue": "b", "namespace": "a"`, `"queue": "a", "namespace": "b"`, `"queue": "a"`} {
		g.expect("producer-a", post+"A/close", `{"completion": {"function": "f", `+job+`}}`, http.StatusForbidden, "may not use")
	}
	g.expect("worker-a", "PUT "+api+"/job-queues/a", `{}`, http.StatusOK, "")
	g.expect("producer-a", "POST "+api+"/queues/A/r/messages", "x", http.StatusOK, "")
	for range 2 {
		const body = `{"completion": {"queue": "a", "namespace": "a", "function": "f", "payload": "{}"}}`
		g.expect("producer-a", post+"A/close", body, http.StatusOK, `"completion_pending":true`)
	}
	g.expect("producer-a", post+"A/close", `{"completion": {"route": "other"}}`, http.StatusConflict, "")
	g.expect("producer-a", "POST "+api+"/queues/A/r/messages", "x", http.StatusGone, "EXECUTION_CLOSED")
	g.expect("producer-a", post+"A/cancel", "", http.StatusOK, `"state":"cancelled"`)
	g.expect("producer", post+"a.b/close", "", http.StatusBadRequest, "INVALID_NAME")
}

func TestExecutions_ListByStateNewestFirst(t *testing.T) {
	g := startSecured(t)
	for _, id := range []string{"b", "a", "c"} {
		started := read[protocol.ExecutionStatus](t, g.as("producer", "POST "+api+"/executions", `{"execution": "`+id+`", "input": []}`), http.StatusOK)
		g.expect("producer", "GET "+api+"/executions/"+id+"/status?wait_ms=25000", "", http.StatusOK, `"state":"succeeded"`)
		harness.Await(t, "a later start time", func() bool { return time.Since(started.StartedAt) > 2*time.Millisecond })
	}
	g.expect("producer", "POST "+api+"/queues/open/r/messages", "x", http.StatusOK, "")
	var got []string
	var after string
	for range 2 {
		page := read[admin.ExecutionPage](t, g.as("viewer", "GET "+api+"/executions?state=succeeded&newest=true&limit=2&after="+after, ""), http.StatusOK)
		for i := range page.Executions {
			got = append(got, page.Executions[i].Execution)
		}
		after = page.Next
	}
	if strings.Join(got, "") != "cab" || after != "" {
		t.Errorf("got executions %q and next %q, want cab and no further page", got, after)
	}
	g.expect("viewer", "GET "+api+"/executions?state=deleted", "", http.StatusBadRequest, "query.state")
}

func TestWebhook_EmitsAllFollowUpsOrNone(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		w.Header().Set("Content-Type", "application/vnd.waybill.emit+json; charset=utf-8")
		if c.Header.Get(protocol.HeaderAttempt) == "1" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = io.WriteString(w, c.payload)
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "backoff_ms": 1})
	next := deliveries(t, m, "e", "next")
	publish(t, m, "r", `{"emit": [{"route": "next", "text": "dropped"}, {"route": "no such route!"}]}`)
	publish(t, m, "r", `{"emit": [{"route": "next", "text": "kept"}]}`)
	completion := document{"route": "next", "payload": "completion", "always": true}
	read[protocol.ExecutionStatus](t, send(t, m.HTTP, "POST", api+"/executions/e/close", document{"completion": completion}), http.StatusOK)
	for _, want := range []string{"kept", "completion"} {
		if got := harness.Receive(t, want, next).Data; string(got) != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	got := read[protocol.ExecutionStatus](t, call(t, m.HTTP, "GET", api+"/executions/e/status?wait_ms=25000", ""), http.StatusOK)
	if got.State != protocol.ExecutionFailed || got.Acknowledged != 3 || got.Dead != 1 {
		t.Errorf("got %+v, want failed with 3 acknowledged messages and 1 dead letter", got)
	}
	if n := m.Metric(`waybill_webhook_calls_total{result="rejected",webhook="w"}`); n != 1 {
		t.Errorf("got %v rejected calls, want 1", n)
	}
}

func TestWebhook_EmitsJoinAndReturnsResults(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	hook := newTarget(t, func(w http.ResponseWriter, c webhookCall) {
		switch c.payload {
		case "split":
			w.Header().Set("Content-Type", "application/vnd.waybill.emit+json")
			_, _ = io.WriteString(w, `{"emit": [{"route": "r", "headers": {"Waybill-After": "j"}}, {"route": "r", "headers": {"Waybill-Join": "j"}},
				{"route": "r", "text": "corrupt", "headers": {"Waybill-Join": "j"}}, {"route": "r"}]}`)
		case "corrupt":
			w.WriteHeader(http.StatusBadRequest)
		default:
			_, _ = io.WriteString(w, c.Header.Get("Waybill-Result-Count")+" results, skipped "+c.Header.Get("Waybill-Skipped"))
		}
	})
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r"})
	start := document{"execution": "e", "input": []document{{"route": "r", "text": "split"}}, "final": document{"route": "r"}, "max_failed": 1}
	got := read[protocol.ExecutionStatus](t, send(t, m.HTTP, "POST", api+"/executions?wait_ms=25000", start), http.StatusOK)
	if want := "2 results, skipped 1"; string(got.Result) != want {
		t.Errorf("got the result %q in %+v, want %q", got.Result, got, want)
	}
}
