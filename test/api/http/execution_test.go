package http_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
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
	g.expect("worker-a", "PUT "+api+"/job-queues/a", `{}`, http.StatusOK, "")
	for _, job := range []string{`"queue": "b", "namespace": "a"`, `"queue": "a", "namespace": "b"`, `"queue": "a"`} {
		g.expect("producer-a", post+"A/close", `{"on_end": {"function": "f", `+job+`}}`, http.StatusForbidden, "may not use")
	}
	g.expect("producer-a", "POST "+api+"/queues/A/r/messages", "x", http.StatusOK, "")
	for range 2 {
		const body = `{"on_end": {"queue": "a", "namespace": "a", "function": "f"}}`
		g.expect("producer-a", post+"A/close", body, http.StatusOK, `"state":"running"`)
	}
	g.expect("producer-a", post+"A/close", `{"final": {"route": "other"}}`, http.StatusConflict, "")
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
	read[protocol.ExecutionStatus](t, call(t, m.HTTP, "POST", api+"/executions/e/close", ""), http.StatusOK)
	if got := harness.Receive(t, "a follow-up", next).Data; string(got) != "kept" {
		t.Errorf("got %q, want kept", got)
	}
	got := read[protocol.ExecutionStatus](t, call(t, m.HTTP, "GET", api+"/executions/e/status?wait_ms=25000", ""), http.StatusOK)
	if got.State != protocol.ExecutionFailed || got.Acknowledged != 2 || got.Dead != 1 {
		t.Errorf("got %+v, want failed with 2 acknowledged messages and 1 dead letter", got)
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
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "r", "max_failed": 1})
	start := document{"execution": "e", "input": []document{{"route": "r", "text": "split"}}, "final": document{"route": "r"}}
	got := read[protocol.ExecutionStatus](t, send(t, m.HTTP, "POST", api+"/executions?wait_ms=25000", start), http.StatusOK)
	if want := "2 results, skipped 1"; string(got.Result) != want {
		t.Errorf("got the result %q in %+v, want %q", got.Result, got, want)
	}
}

func TestExecutionSignal_ReleasesMessageAndAuditsOnlyReplacement(t *testing.T) {
	g := startSecured(t)
	const post, value = "POST " + api + "/executions", `{"reviewer":9007199254740993}`
	_, err := g.sdk.Work(t.Context(), "A", "review", func(_ context.Context, d *client.Delivery) error {
		return d.EmitOn(client.Signal{Name: "approval"}, "publish", nil)
	})
	mustSucceed(t, err)
	_, err = g.sdk.Work(t.Context(), "A", "publish", returnLastResult)
	mustSucceed(t, err)
	g.expect("producer-a", post+"/A/signal", `{"name": "approval"}`, http.StatusNotFound, "")
	g.expect("producer-a", post, `{"execution": "A", "input": [{"route": "review"}], "final": {"route": "publish"}}`, http.StatusOK, "")
	harness.Await(t, "the execution waits for the signal", func() bool {
		return len(read[protocol.ExecutionStatus](t, g.as("viewer", "GET "+api+"/executions/A/status", ""), http.StatusOK).Signals) == 1
	})
	g.expect("viewer", post+"/A/signal", `{"name": "approval"}`, http.StatusForbidden, "")
	g.expect("producer-a", post+"/B/signal", `{"name": "approval"}`, http.StatusForbidden, "may not use")
	for _, body := range []string{`{}`, `{"name": "a b"}`, `{"name": "approval", "value": null}`} {
		g.expect("producer-a", post+"/A/signal", body, http.StatusBadRequest, "")
	}
	for range 2 {
		g.expect("producer-a", post+"/A/signal", `{"name": "approval", "value": `+value+`}`, http.StatusOK, "")
	}
	g.expect("producer-a", post+"/A/signal", `{"name": "approval"}`, http.StatusConflict, "")
	g.expect("viewer", "GET "+api+"/executions/A/status?wait_ms=25000&include=result", "", http.StatusOK, `"result_json":`+value)
	// The replacement is refused, but recorded, unlike the signals before it.
	g.expect("producer-a", post+"/A/signal", `{"name": "approval", "replace": true}`, http.StatusConflict, "")
	var entries []wire.AuditLogEntry
	harness.Await(t, "the audit log has the replacement", func() bool {
		entries = read[wire.AuditLogPage](t, g.as("operator", "GET "+api+"/audit?action=execution.signal", ""), http.StatusOK).Entries
		return slices.ContainsFunc(entries, func(e wire.AuditLogEntry) bool {
			return e.Actor == "producer-a" && e.Target == "execution=A signal=approval replace=true"
		})
	})
	if len(entries) != 1 {
		t.Errorf("got the audit entries %+v, want only the replacement", entries)
	}
}
