package security_test

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// deploySchedule runs a worker that declares the yearly schedule APPLICATION.fetch, and returns the inputs of its runs.
func deploySchedule(t *testing.T, m *secured.Mesh, user secured.User, application, input string) <-chan string {
	t.Helper()
	a, inputs := app.New(application), make(chan string, 10)
	a.Address, a.Auth = m.NATS(), &user.Auth
	type page struct {
		Text string `json:"text"`
	}
	fetch := app.NewStage[page](a, "fetch")
	fetch.Work(func(_ context.Context, p page) error { inputs <- p.Text; return nil })
	fetch.Schedule(app.Cron{Expression: "@yearly"}, page{Text: input})
	stopped := make(chan error, 1)
	go func() { stopped <- a.Run(t.Context(), app.WithoutSignals()) }()
	t.Cleanup(func() {
		check(t, <-stopped)
		a.Close(context.Background())
	})
	root := connect(t, m, m.Admin)
	meshtest.Eventually(t, "the schedule with the input "+input, func() bool {
		for _, s := range request[wire.SchedulesPage](t, root, wire.OpSchedules.Subject, wire.SchedulesRequest{}).Schedules {
			if strings.Contains(string(s.Payload), input) {
				return true
			}
		}
		return len(stopped) > 0 // the cleanup reports the error
	})
	return inputs
}

func TestRestrictedOperator_ControlsOnlyItsSchedules(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	root, worker := connect(t, m, m.Admin), m.AddUser(t, "shop-worker", wire.RoleWorker, applications("shop"))
	first := deploySchedule(t, m, worker, "shop", "version 1")
	deploySchedule(t, m, m.Admin, "shop-admin", "secret")
	request[wire.ScheduleAddReply](t, root, wire.OpScheduleAdd.Subject, wire.ScheduleAddRequest{Name: "shop", Cron: "@yearly", Start: "shop.fetch"})
	w := web{t, m, m.HTTPClient(t), m.AddUser(t, "shop-ops", wire.RoleOperator, applications("shop")).Token}
	send := func(route string, want int) string {
		t.Helper()
		method, path, _ := strings.Cut(route, " ")
		status, text := w.send(method, "/api/v1/schedules"+path, "")
		if status != want {
			t.Errorf("%s: got %d %s, want %d", route, status, text, want)
		}
		return text
	}

	var page wire.SchedulesPage
	check(t, json.Unmarshal([]byte(send("GET ", http.StatusOK)), &page))
	if len(page.Schedules) != 1 || page.Schedules[0].Name != "shop.fetch" {
		t.Errorf("got %+v, want only shop.fetch", page)
	}
	for name, want := range map[string]int{"shop.fetch": http.StatusOK, "shop-admin.fetch": http.StatusForbidden, "shop": http.StatusForbidden} {
		for _, route := range []string{"GET /NAME", "POST /NAME/resume", "POST /NAME/pause", "POST /NAME/trigger"} {
			send(strings.Replace(route, "NAME", name, 1), want)
		}
	}
	if got := harness.Receive(t, "the triggered run", first); got != "version 1" {
		t.Errorf("got the input %q, want version 1", got)
	}

	deploySchedule(t, m, worker, "shop", "version 2")
	for _, s := range request[wire.SchedulesPage](t, root, wire.OpSchedules.Subject, wire.SchedulesRequest{}).Schedules {
		if isOwn := s.Name == "shop.fetch"; s.Paused != isOwn || (s.PausedBy == "shop-ops") != isOwn || (s.LastTrigger.Actor == "shop-ops") != isOwn {
			t.Errorf("got %+v, want a pause and a trigger by shop-ops: %t", s, isOwn)
		}
	}
}

// The registry recognizes a taken id by the refusal and the status that this test checks.
func TestTickID_ThatAnotherApplicationHasTakenNamesIt(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	const id = "shop-admin-nightly-20990101T000000Z"
	root, shop := connect(t, m, m.Admin), connect(t, m, m.AddUser(t, "shop-web", wire.RoleProducer, applications("shop")))
	request[protocol.ExecutionStatus](t, shop, clientwire.SubjectExecutionCancel+id, protocol.Empty{})
	root.wantCode(t, clientwire.SubjectExecutionStart+id, nil, `{"input": [{"route": "shop-admin.fetch"}]}`, protocol.CodeConflict)
	if got := request[protocol.ExecutionStatus](t, root, clientwire.SubjectExecutionStatus+id, protocol.Empty{}); got.Application != "shop" {
		t.Errorf("got %+v, want the application shop", got)
	}
}
