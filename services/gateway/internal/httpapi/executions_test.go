package httpapi

import (
	"net/http"
	"reflect"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestExecutionStatus_RenewsLongRequests(t *testing.T) {
	a := newTestAPI(t)
	waits := make(chan int64, 3)
	meshtest.Respond(t, a.nc, clientwire.SubjectExecutionStatus+"run", func(q clientwire.ExecutionStatusRequest) (protocol.ExecutionStatus, error) {
		waits <- q.WaitMs
		return protocol.ExecutionStatus{Finished: len(waits) == cap(waits)}, nil
	})
	a.expect("GET /executions/run/status?wait_ms=25000", "", http.StatusOK, `"finished":true`)
	longest := clientwire.MaxExecutionWait.Milliseconds()
	for _, want := range []int64{0, longest, longest} {
		wantRequest(t, waits, want)
	}
}

func TestExecutionClose_PassesEndingWithTrace(t *testing.T) {
	const request, traceparent = "POST /executions/run/close", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	a := newTestAPI(t)
	requests := meshtest.Record[clientwire.ExecutionCloseRequest](t, a.nc, clientwire.SubjectExecutionClose+"run", protocol.ExecutionStatus{})
	a.expect(request, `{"final": {"route": "r", "text": "x", "data_base64": "eA=="}}`, http.StatusBadRequest, "several payloads")
	a.expect(request, `{"then": {"route": "r"}}`, http.StatusBadRequest, "then")
	a.expect(request, "", http.StatusOK, "")
	wantRequest(t, requests, clientwire.ExecutionCloseRequest{})
	const body = `{"final": {"route": "r", "text": "x"}, "on_end": {"queue": "q", "function": "f", "headers": {"k": "v"}}}`
	a.expect(request, body, http.StatusOK, "", "Traceparent", traceparent)
	want := clientwire.Ending{
		Final: &protocol.StageMessage{Route: "r", Data: []byte("x"), Headers: map[string]string{protocol.HeaderTraceparent: traceparent}},
		OnEnd: &protocol.EndJob{Queue: "q", Function: "f", Headers: map[string]string{"k": "v", protocol.HeaderTraceparent: traceparent}},
	}
	if got := (<-requests).Ending; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestExecutionCancel_RefusesOtherOrigins(t *testing.T) {
	a := newTestAPI(t)
	requests := meshtest.Record[clientwire.ExecutionCancelRequest](t, a.nc, clientwire.SubjectExecutionCancel+"run", protocol.ExecutionStatus{})
	a.expect("POST /executions/run/cancel", "", http.StatusForbidden, "cross-origin", "Sec-Fetch-Site", "cross-site")
	a.expect("POST /executions/run/cancel", "", http.StatusOK, "")
	wantRequest(t, requests, clientwire.ExecutionCancelRequest{Actor: actorHTTP})
}
