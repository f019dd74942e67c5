package http_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func returnLastResult(ctx context.Context, d *client.Delivery) error {
	for result, err := range d.Results(ctx) {
		if err != nil {
			return err
		}
		d.SetResult(result.Data)
	}
	return nil
}

func TestExecutionStart_FailsSkipsAndReruns(t *testing.T) {
	g := startSecured(t)
	const (
		post     = "POST " + api + "/executions"
		status   = "GET " + api + "/executions/A/status"
		messages = `"input":[{"route":"parse","data":{"n":9007199254740993}},{"route":"parse","text":"corrupt"}],"final":{"route":"report"}`
	)
	_, err := g.sdk.Work(t.Context(), "A", "parse", func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "corrupt" {
			return client.Reject(errors.New("bad header"))
		}
		d.SetResult(d.Data)
		return nil
	})
	mustSucceed(t, err)
	_, err = g.sdk.Work(t.Context(), "A", "report", returnLastResult)
	mustSucceed(t, err)

	const start = `{"execution": "A", "deadline_ms": 3600000, "resumable_ms": 7200000, ` + messages + `}`
	failed := read[runs.ExecutionReport](t, g.as("producer-a", post+"?wait_ms=25000", start), http.StatusOK)
	if failed.Reason != protocol.EndFailedItems || len(failed.Failures) != 1 || len(failed.Joins) != 1 || failed.Deadline.IsZero() {
		t.Fatalf("got %+v, want a failed execution with a deadline, a failed item and a waiting join", failed)
	}
	if got := failed.ResumableUntil.Sub(failed.EndedAt); got != 2*time.Hour {
		t.Errorf("got an execution that is resumable for %v, want 2h", got)
	}
	g.expect("producer-a", post, `{"execution": "A", "input": []}`, http.StatusConflict, "")
	g.expect("viewer", status+"?include=input", "", http.StatusOK, messages)
	g.expect("viewer", status+"?include=input_base64", "", http.StatusOK, `"data_base64":"Y29ycnVwdA=="`)

	g.expect("operator", post+"/A/skip", `{}`, http.StatusBadRequest, "")
	g.expect("operator", post+"/A/skip", `{"message_ids": ["`+failed.Failures[0].MessageID+`"]}`, http.StatusOK, `"skipped":1`)
	const result = `"result_json":{"n":9007199254740993}`
	g.expect("producer-a", status+"?include=result&wait_ms=25000", "", http.StatusOK, result)
	g.expect("producer-a", post+"?wait_ms=25000", start, http.StatusOK, result)

	rerun := read[runs.ExecutionReport](t, g.as("producer", post+"/A/rerun", ""), http.StatusOK)
	if !strings.HasPrefix(rerun.Execution, "A-") || rerun.RerunOf != "A" || rerun.Published != 2 {
		t.Errorf("got %+v, want a new execution A-… with the 2 input messages of A", rerun)
	}
}

func TestExecutionStart_RefusesMissingInputAndOtherExecutions(t *testing.T) {
	g := startSecured(t)
	const post = "POST " + api + "/executions"
	for _, body := range []string{`{}`, `{"input": null}`, `{"input": [], "deadline_ms": 0}`, `{"input": [{"route": "r", "data": 1, "text": "1"}]}`} {
		g.expect("producer", post, body, http.StatusBadRequest, "INVALID_ARGS")
	}
	g.expect("producer-a", post, `{"input": []}`, http.StatusForbidden, "set the field execution")
	g.expect("producer-a", post, `{"execution": "B", "input": []}`, http.StatusForbidden, "may not use")
	g.expect("producer-a", post, `{"execution": "A", "input": [{"route": "/queue/B/r"}]}`, http.StatusBadRequest, "")
	g.expect("producer-a", post+"/B/rerun", `{"execution": "A"}`, http.StatusForbidden, "may not use")
	g.expect("producer-a", post+"/A/rerun", `{"execution": "B"}`, http.StatusForbidden, "may not use")
	g.expect("producer-a", post+"/A/skip", `{"all": true}`, http.StatusForbidden, "requires operator")
	g.expect("producer-a", post+"/A/close", "", http.StatusNotFound, "")
}

func TestExecutionStart_NeedsAccessToOnEndJob(t *testing.T) {
	g := startSecured(t)
	const post, job = "POST " + api + "/executions", `"input": [], "on_end": {"queue": "b", "namespace": "a", "function": "f"}}`
	g.expect("operator", "PUT "+api+"/job-queues/b", `{}`, http.StatusOK, "")
	g.expect("producer-a", post, `{"execution": "A", `+job, http.StatusForbidden, "may not use")
	g.expect("producer", post, `{"execution": "A", `+job, http.StatusOK, "")
	g.expect("producer-a", post+"/A/rerun", `{"execution": "A"}`, http.StatusForbidden, "may not use")
}

func TestOnceKey_IsSharedByPublishBatchAndSDK(t *testing.T) {
	g := startSecured(t)
	const publish, key = "POST " + api + "/queues/A/r/messages", "page one"
	_, err := g.sdk.Publish(t.Context(), client.Queue("A", "r"), nil, client.OnceKey(key))
	mustSucceed(t, err)
	g.expect("producer", publish, "x", http.StatusOK, `"duplicate":true`, "Waybill-Once-Key", key)
	g.expect("producer", publish, "x", http.StatusBadRequest, "is empty", "Waybill-Once-Key", "")
	g.expect("producer", "POST "+api+"/messages", `{"messages": [{"execution": "A", "route": "r", "once_key": "`+key+`"}]}`, http.StatusOK, `"duplicate":true`)
	const input = `{"route": "r", "headers": {"Waybill-Once-Key": "` + key + `"}}`
	g.expect("producer", "POST "+api+"/executions", `{"input": [`+input+`, `+input+`]}`, http.StatusOK, `"published":1,`)
}
