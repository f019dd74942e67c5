package httpapi

import (
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestNull_NeverWidensRequest(t *testing.T) {
	a := newTestAPI(t)
	const task = `{"kind":"discard","all":true,`
	for path, bodies := range map[string][]string{
		"/queues/purge":         {`{"queue":"h/a","snapshot":null}`, `{"queue":"h/a","dry_run":null}`, `{"queue":"h/a","Snapshot":null}`, `{"queue":null,"execution":"h"}`},
		"/delayed/release":      {`{"all":true,"snapshot":null}`},
		"/delayed/cancel":       {`{"all":true,"dry_run":null}`},
		"/dead-letters/discard": {`{"queue":"h/a","message_id":null}`},
		"/executions/h/skip":    {`{"all":true,"snapshot":null}`},
		"/executions/prune":     {`{"older_than_ms":1,"applications":null}`},
		"/dead-letters/01900000-0000-7000-8000-000000000000/edit": {`{"payload":"","if_edits":null}`},
		"/tasks": {
			task + `"snapshot":null}`, task + `"limit":null}`, task + `"selector":null}`, task + `"Selector":{"queue":null}}`,
			task + `"selector":{"message_ids":null}}`, task + `"selector":{"filter":null}}`, task + `"selector":{"labels":null}}`,
		},
	} {
		for _, body := range bodies {
			a.expect("POST "+path, body, http.StatusBadRequest, "is null; the request had no effect")
		}
	}
	a.expect("POST /executions/prune", `{"older_than_ms":1,"applications":[]}`, http.StatusBadRequest, "applications")
}

func TestNull_IsAcceptedInFiltersOptionsAndDefinitions(t *testing.T) {
	a := newTestAPI(t)
	for _, subject := range []string{wire.OpTaskDiscard.Subject, wire.OpDefine.Subject, wire.OpScheduleAdd.Subject, clientwire.SubjectExecutionClose + "h"} {
		meshtest.Reply(t, a.nc, subject, protocol.Empty{})
	}
	a.expect("POST /tasks", `{"kind":"discard","selector":{"filter":{"input.n":{"$eq":null}}}}`, http.StatusOK, "")
	a.expect("PUT /queues/options?queue=h/a", `{"max_attempts":null}`, http.StatusOK, "")
	a.expect("POST /schedules", `{"name":"s","cron":"* * * * *","topic":"t","headers":null}`, http.StatusOK, "")
	a.expect("POST /executions/h/close", `{"final":{"route":"r","data":null}}`, http.StatusOK, "")
}

func TestBody_IsRefusedIfOperationTakesNone(t *testing.T) {
	a := newTestAPI(t)
	triggers := meshtest.Record[wire.ScheduleTriggerRequest](t, a.nc, wire.OpScheduleTrigger.Subject, wire.ScheduleTriggerReply{})
	for _, body := range []string{`{"id":"i1"}`, `{"payload":"eA=="}`, "id=i1", strings.Repeat(" ", maxEmptyBodyBytes+1) + "x"} {
		a.expect("POST /schedules/s/trigger", body, http.StatusBadRequest, "in the query: ?id=VALUE")
	}
	for _, request := range []string{"POST /schedules/s/pause", "POST /schedules/s/resume", "GET /schedules/s", "POST /observers/t::@g/expire"} {
		a.expect(request, `{"a":1}`, http.StatusBadRequest, "remove the body")
	}
	for _, body := range []string{"", "{ }\n", "null"} {
		a.expect("POST /schedules/s/trigger?id=i1", body, http.StatusOK, "")
		wantRequest(t, triggers, wire.ScheduleTriggerRequest{Name: "s", ID: "i1", Actor: actorHTTP})
	}
	meshtest.Reply(t, a.nc, wire.OpTaskPause.Subject, wire.Task{})
	a.expect("POST /tasks/t/pause", `{"a":1}`, http.StatusOK, "")
}
