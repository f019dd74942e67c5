package schedules

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func (f *fakeRouter) Status(_ context.Context, id string) (status protocol.ExecutionStatus, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == "run" {
		status.State = f.runState
	}
	if application, isTaken := f.taken[id]; isTaken {
		status.State, status.Application = protocol.ExecutionCancelled, application
	}
	if slices.Contains(f.started, id+"/last") {
		status.State, status.Finished = protocol.ExecutionRunning, f.finished
	}
	return status, nil
}

func (f *fakeRouter) Start(ctx context.Context, t Tick) error {
	q := startRequest(t)
	run := t.executionID() + "/" + q.Final.Route
	return f.send(ctx, func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if _, isTaken := f.taken[t.executionID()]; isTaken {
			return protocol.Errorf(protocol.CodeConflict, "taken")
		}
		if f.refusal == nil && !slices.Contains(f.started, run) {
			f.started, f.ticks = append(f.started, run), append(f.ticks, q.Input[0].Headers[wire.HeaderScheduleTick])
		}
		return f.refusal
	})
}

var endsWithLast = wire.RunSettings{Final: &protocol.StageMessage{Route: "last"}}

// putStarter adds the schedule s, which starts an execution every hour.
func (f *fixture) putStarter() {
	f.t.Helper()
	spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "first", RunSettings: endsWithLast}
	if _, err := f.store.add(f.t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec}); err != nil {
		f.t.Fatal(err)
	}
}

// wantExecutions checks that exactly the ticks at the given hours have started an execution.
func (f *fixture) wantExecutions(hours ...string) {
	f.t.Helper()
	ticks, started := make([]string, len(hours)), make([]string, len(hours))
	for i, hour := range hours {
		ticks[i], started[i] = hour+":00:00", "s-20000101T"+hour+"0000Z/last"
	}
	f.wantTicks(ticks...)
	if s := f.schedule(); s.Failing {
		f.t.Errorf("got %+v, want a schedule that is not failing", s)
	}
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	if !slices.Equal(f.router.started, started) {
		f.t.Errorf("got the executions %q, want %q", f.router.started, started)
	}
}

func (f *fixture) setRunState(state protocol.ExecutionState) {
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	f.router.runState = state
}

func TestRunner_DoesNotReopenExpiredRun(t *testing.T) {
	for name, c := range map[string]struct {
		atAdd     protocol.ExecutionState
		refusal   error
		expiresAt time.Duration
		want      []string
	}{
		"that a tick has opened":      {"", nil, 90 * time.Minute, []string{"01:00:00"}},
		"that has refused every tick": {"", protocol.Errorf(protocol.CodeExecutionClosed, "closed"), 90 * time.Minute, nil},
		"before the first tick":       {protocol.ExecutionOpen, nil, 30 * time.Minute, nil},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fixture) {
				f.setRunState(c.atAdd)
				f.refuse(c.refusal)
				f.startRunner()
				f.put("@hourly", "", "")
				advance(c.expiresAt)
				f.setRunState("")
				f.refuse(nil)
				advance(time.Hour)
				f.put("@hourly", "", "another payload")
				advance(time.Hour)
				f.wantTicks(c.want...)
				if s := f.schedule(); !s.Failing || !strings.Contains(s.LastError, "summary has expired") {
					t.Errorf("got %+v, want a schedule that fails because its run has expired", s)
				}
			})
		})
	}
}

func TestStart_CreatesOneExecutionPerTickAcrossCrash(t *testing.T) {
	for name, c := range map[string]struct {
		wasStored bool
		outage    time.Duration
		want      []string
	}{
		"before the publish":                       {false, time.Second, []string{"01"}},
		"after the publish, beyond the dedup time": {true, 30 * time.Minute, []string{"01"}},
		"before the publish of a skipped tick":     {false, time.Hour, []string{"02"}},
		"after the publish of a skipped tick":      {true, time.Hour, []string{"01", "02"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(_ *testing.T, f *fixture) {
				f.router.intercept = func(ctx context.Context, store func() error) error {
					if c.wasStored {
						store()
					}
					<-ctx.Done()
					return ctx.Err()
				}
				_, stop := f.startRunner()
				f.putStarter()
				advance(time.Hour)
				stop()
				advance(c.outage)
				for range 3 {
					f.startRunner()
				}
				advance(10 * time.Minute)
				f.wantExecutions(c.want...)
			})
		})
	}
}

func TestStart_ReportsAndRetriesRefusal(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.refuse(protocol.Errorf(protocol.CodeQuotaExceeded, "full"))
		f.startRunner()
		f.putStarter()
		advance(70 * time.Minute)
		if s := f.schedule(); !s.Failing || !strings.Contains(s.LastError, "full") {
			t.Errorf("got %+v, want a failing schedule with the router's error", s)
		}
		f.refuse(nil)
		advance(time.Minute)
		f.wantExecutions("01")
	})
}

func TestStart_SendsSettingsAsCreatorUntilRemoved(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	settings := wire.RunSettings{Ending: endsWithLast.Ending, DeadlineMs: 1, ResumableMs: 2000, RetentionMs: 3000}
	settings.OnEnd = &protocol.EndJob{Queue: "q", Function: "f"}
	users := make(chan string, 2)
	_, err := nc.Subscribe(clientwire.SubjectExecutionStart+"s-19700101T000000Z", func(m *nats.Msg) {
		var got wire.RunSettings
		if err := json.Unmarshal(m.Data, &got); err != nil || !reflect.DeepEqual(got, settings) {
			t.Errorf("got %s and %v, want the settings %+v", m.Data, err, settings)
		}
		reply, user := []byte("{}"), m.Header.Get(wire.HeaderUser)
		users <- user
		if user != "" {
			reply = protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeForbidden, "removed"))
		}
		_ = m.Respond(reply)
	})
	if err == nil {
		tick := Tick{Spec: &wire.ScheduleSpec{Name: "s", Start: "first", RunSettings: settings}, Time: time.Unix(0, 0), User: "otto"}
		err = ShardPublisher{Conn: nc}.Start(t.Context(), tick)
	}
	if err != nil || len(users) != 2 || <-users != "otto" {
		t.Errorf("got %v, want a request as otto and a successful one without a user", err)
	}
}

func TestSkipIfPending_WaitsForPreviousExecution(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "first", RunSettings: endsWithLast, SkipIfPending: true}
		if _, err := f.store.add(t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec}); err != nil {
			t.Fatal(err)
		}
		runner, _ := f.startRunner()
		f.startRunner()
		advance(3*time.Hour + time.Minute)
		f.router.mu.Lock()
		f.router.finished = true
		f.router.mu.Unlock()
		advance(time.Hour)
		f.wantExecutions("01", "04")
		_, failures := runner.Stats()
		if s := f.schedule(); s.Skipped != 2 || s.LastSkipped.Hour() != 3 || s.LastError != "" || failures > 0 {
			t.Errorf("got %+v and %d failures, want two skips until 03:00 and no error", s, failures)
		}
	})
}

func TestExecutionID_IsReservedForApplication(t *testing.T) {
	for start, want := range map[string]string{"shop.a": "shop-daily", "a": "daily", strings.Repeat("x", 42) + ".a": "daily"} {
		spec := wire.ScheduleSpec{Name: "daily", Start: start}
		if got := spec.ExecutionID(time.Unix(0, 0)); got != want+"-19700101T000000Z" {
			t.Errorf("%s: got %q, want %s and the tick", start, got, want)
		}
	}
}
