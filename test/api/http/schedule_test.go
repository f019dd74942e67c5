package http_test

import (
	"net/http"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestSchedules_AddListAndRemove(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const path = api + "/schedules"
	spec := map[string]any{"name": "s", "cron": "@yearly", "queue": "undefined", "function": "f", "payload": []byte("{}")}
	wantProblem(t, send(t, m.HTTP, "POST", path, spec), http.StatusNotFound, protocol.CodeNotFound)
	spec["queue"], spec["function"] = "e/r", ""
	for _, want := range []bool{true, false} {
		if got := read[wire.ScheduleAddReply](t, send(t, m.HTTP, "POST", path, spec), http.StatusOK); got.Changed != want {
			t.Errorf("got %+v, want changed: %t", got, want)
		}
	}
	spec["cron"] = "* * * * * *"
	wantProblem(t, send(t, m.HTTP, "POST", path, spec), http.StatusConflict, protocol.CodeConflict)
	read[wire.ScheduleAddReply](t, send(t, m.HTTP, "POST", path+"?replace=true", spec), http.StatusOK)
	publish(t, m, "r", "creates the execution")
	read[protocol.ExecutionStatus](t, call(t, m.HTTP, "POST", api+"/executions/e/close", ""), http.StatusOK)
	harness.Await(t, "the schedule fails, because its execution is closed", func() bool {
		all := read[wire.SchedulesPage](t, call(t, m.HTTP, "GET", path, ""), http.StatusOK).Schedules
		return len(all) == 1 && all[0].Failing && string(all[0].Payload) == "{}"
	})
	harness.Await(t, "the failure is in the metrics", func() bool {
		return m.Metric("waybill_schedule_failures_total") > 0 && m.Metric("waybill_schedules_failing") == 1
	})
	call(t, m.HTTP, "DELETE", path+"/s", "")
	wantProblem(t, call(t, m.HTTP, "DELETE", path+"/s", ""), http.StatusNotFound, protocol.CodeNotFound)
}
