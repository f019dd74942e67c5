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

func TestSchedules_PauseTriggerAndResume(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const path = api + "/schedules/s"
	spec := map[string]any{"name": "s", "cron": "@yearly", "start": "first", "payload": []byte("old"), "skip_if_pending": true}
	read[wire.ScheduleAddReply](t, send(t, m.HTTP, "POST", api+"/schedules", spec), http.StatusOK)
	read[wire.SchedulePauseReply](t, call(t, m.HTTP, "POST", path+"/pause", ""), http.StatusOK)
	spec["payload"] = []byte("new")
	read[wire.ScheduleAddReply](t, send(t, m.HTTP, "POST", api+"/schedules?replace=true", spec), http.StatusOK)

	first := read[wire.ScheduleTriggerReply](t, call(t, m.HTTP, "POST", path+"/trigger", ""), http.StatusOK)
	if again := read[wire.ScheduleTriggerReply](t, call(t, m.HTTP, "POST", path+"/trigger?id="+first.ID, ""), http.StatusOK); !again.Duplicate || again.Execution != first.Execution {
		t.Errorf("got %+v, want a duplicate of %+v", again, first)
	}
	wantProblem(t, call(t, m.HTTP, "POST", path+"/trigger", ""), http.StatusConflict, protocol.CodeConflict)
	wantProblem(t, call(t, m.HTTP, "POST", path+"/trigger?id=a.b", ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
	if run := read[protocol.ExecutionStatus](t, call(t, m.HTTP, "GET", api+"/executions/"+first.Execution+"/status", ""), http.StatusOK); run.State != protocol.ExecutionRunning {
		t.Errorf("got %+v, want a running execution", run)
	}
	if s := read[wire.Schedule](t, call(t, m.HTTP, "GET", path, ""), http.StatusOK); !s.Paused || string(s.Payload) != "new" || s.LastTrigger.Execution != first.Execution {
		t.Errorf("got %+v, want a paused schedule with the new payload and the trigger %+v", s, first)
	}
	if got := read[wire.SchedulePauseReply](t, call(t, m.HTTP, "POST", path+"/resume", ""), http.StatusOK); !got.Changed || got.Schedule.NextRun.IsZero() {
		t.Errorf("got %+v, want a resumed schedule with a next run", got)
	}
	wantProblem(t, call(t, m.HTTP, "POST", api+"/schedules/other/pause", ""), http.StatusNotFound, protocol.CodeNotFound)
}
