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

func TestExecutionClose_PassesCompletionWithTrace(t *testing.T) {
	const request, traceparent = "POST /executions/run/close", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	a := newTestAPI(t)
	requests := meshtest.Record[clientwire.ExecutionCloseRequest](t, a.nc, clientwire.SubjectExecutionClose+"run", protocol.ExecutionStatus{})
	a.expect(request, `{"completion": {"route": "r", "payload": "x", "payload_base64": "eA=="}}`, http.StatusBadRequest, "mutually exclusive")
	a.expect(request, `{"completon": {"route": "r"}}`, http.StatusBadRequest, "completon")
	a.expect(request, "", http.StatusOK, "")
	wantRequest(t, requests, clientwire.ExecutionCloseRequest{})
	a.expect(request, `{"completion": {"route": "r", "payload": "x", "headers": {"k": "v"}, "always": true}}`, http.StatusOK, "", "Traceparent", traceparent)
	want := &clientwire.Completion{Route: "r", Data: []byte("x"), Headers: map[string]string{"k": "v", protocol.HeaderTraceparent: traceparent}, Always: true}
	if got := (<-requests).Completion; !reflect.DeepEqual(got, want) {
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
