package httpapi

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestSearch_PassesSelector(t *testing.T) {
	a := newTestAPI(t)
	const id = "01900000-0000-7000-8000-000000000000"
	requests := meshtest.Record[wire.DLQSearchRequest](t, a.nc, wire.OpDLQSearch.Subject, wire.DLQSearchPage{Next: "more"})
	query := url.Values{
		"queue": {"run/parse"}, "message_ids": {id + "," + id}, "cause": {"6d10ee7ef918"}, "error": {"a,b"}, "search": {"x"},
		"since": {"2026-01-02T03:04:05Z"}, "until": {"2026-01-03T03:04:05.5Z"}, "filter": {`{"input.n":{"$eq":1}}`}, "after": {"here"},
	}
	a.expect("GET /dead-letters/search?"+query.Encode(), "", http.StatusOK, `"next":"more"`)
	got, _ := json.Marshal(<-requests)
	want := `{"selector":{"message_ids":["` + id + `","` + id + `"],"queue":"/queue/run/parse","cause":"6d10ee7ef918","error":"a,b","search":"x",` +
		`"since":"2026-01-02T03:04:05Z","until":"2026-01-03T03:04:05.5Z","filter":{"input.n":{"$eq":1}}},"after":"here","limit":50}`
	if string(got) != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	for _, path := range []string{"search", "causes", "export"} {
		a.expect("GET /dead-letters/"+path+"?filter=%7B", "", http.StatusBadRequest, "INVALID_FILTER")
		a.expect("GET /dead-letters/"+path+"?queue=a&execution=b", "", http.StatusBadRequest, "mutually exclusive")
	}
}

func TestCauses_AddsUpPartialReplies(t *testing.T) {
	a := newTestAPI(t)
	meshtest.Respond(t, a.nc, wire.OpDLQCauses.Subject, func(q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
		return wire.DLQCausesReply{Causes: []wire.DLQCause{{ID: "a", Count: 2}}, Total: 2, Next: map[string]string{"": "second"}[q.After]}, nil
	})
	a.expect("GET /dead-letters/causes?search=x", "", http.StatusOK, `"count":4`)
}

func TestExport_NeverEndsIncompleteResponseNormally(t *testing.T) {
	a := newTestAPI(t)
	letter := protocol.DeadLetter{MessageID: "m", Payload: make([]byte, 64<<10)} // exceeds the server's write buffer
	meshtest.Respond(t, a.nc, wire.OpDLQSearch.Subject, func(q wire.DLQSearchRequest) (wire.DLQSearchPage, error) {
		page := wire.DLQSearchPage{DeadLetters: []protocol.DeadLetter{letter}}
		switch scenario := q.Selector.Search; {
		case scenario == "empty":
			page.DeadLetters = nil
		case scenario == "truncated":
			page.DeadLetters[0].Truncated = true
		case scenario == "down", scenario == "down-later" && q.After != "":
			page.UnavailableBrokers = []string{"the broker b is unreachable"}
		case q.After == "":
			page.Next = "second"
		}
		return page, nil
	})
	complete := a.expect("GET /dead-letters/export", "", http.StatusOK, `"message_id":"m"`)
	if lines, kind := strings.Count(complete.Body.String(), "\n"), complete.Header().Get("Content-Type"); lines != 2 || kind != exportMediaType {
		t.Errorf("got %d lines of %s, want 2 of %s", lines, kind, exportMediaType)
	}
	a.expect("GET /dead-letters/export?search=empty", "", http.StatusOK, "")
	a.expect("GET /dead-letters/export?search=truncated", "", http.StatusRequestEntityTooLarge, "dead letter m")
	a.expect("GET /dead-letters/export?search=down", "", http.StatusServiceUnavailable, "broker b")

	server := httptest.NewServer(a.handler)
	defer server.Close()
	response, err := server.Client().Get(server.URL + apiPrefix + "/dead-letters/export?search=down-later")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err == nil {
		t.Errorf("read status %d and %d bytes without an error, want an aborted response", response.StatusCode, len(body))
	}
}

func TestStartTask_RejectsEmptySelectorFields(t *testing.T) {
	a := newTestAPI(t)
	meshtest.Respond(t, a.nc, wire.OpTaskDiscard.Subject, func(wire.TaskStartRequest) (wire.Task, error) {
		return wire.Task{ID: "started"}, nil
	})
	const start = `{"kind":"discard","selector":{"since":"2026-01-02T03:04:05Z",`
	for field, empty := range map[string]string{"message_ids": `[]`, "queue": `""`, "execution": `""`, "cause": `""`, "error": `""`} {
		a.expect("POST /tasks", start+`"`+field+`":`+empty+`}}`, http.StatusBadRequest, field)
	}
	a.expect("POST /tasks", start+`"error":"x","filter":{"input.n":{"$eq":1}}}}`, http.StatusOK, "started")
}

func TestControls_RejectEmptyNarrowingParameters(t *testing.T) {
	a := newTestAPI(t)
	const id = "01900000-0000-7000-8000-000000000000"
	meshtest.Reply(t, a.nc, wire.OpCancel.Subject, wire.CancelReply{Ready: 1})
	a.expect("POST /messages/"+id+"/cancel", "", http.StatusOK, `"ready":1`)
	a.expect("POST /messages/"+id+"/cancel?queue=", "", http.StatusBadRequest, "queue is empty")
	a.expect("POST /dead-letters/"+id+"/edit", `{"queue":"","payload":""}`, http.StatusBadRequest, "queue")
	for _, verb := range []string{"pause", "resume", "purge"} {
		a.expect("POST /queues/"+verb, `{"queue":"","execution":"run"}`, http.StatusBadRequest, "queue")
		a.expect("POST /queues/"+verb, `{"topic":"","execution":"run"}`, http.StatusBadRequest, "topic")
		a.expect("POST /queues/"+verb, `{"topic":"orders","execution":""}`, http.StatusBadRequest, "execution")
	}
}
