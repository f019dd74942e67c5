package schedules

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (f *fixture) trigger(name, id string) (wire.ScheduleTriggerReply, error) {
	return triggerer{f.bucket, f.gate, f.router}.trigger(f.t.Context(), wire.ScheduleTriggerRequest{Name: name, ID: id, Actor: "otto"})
}

// wantTrigger triggers the schedule s, and checks the code of the result.
func (f *fixture) wantTrigger(id string, want protocol.Code) wire.ScheduleTriggerReply {
	f.t.Helper()
	reply, err := f.trigger("s", id)
	if protocol.CodeOf(err) != want {
		f.t.Errorf("trigger %s: got %+v and %v, want the code %q", id, reply, err, want)
	}
	return reply
}

// putExclusive adds the schedule s, which starts an execution every hour unless its previous one is pending.
func (f *fixture) putExclusive() {
	f.t.Helper()
	spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "first", RunSettings: endsWithLast, SkipIfPending: true}
	if _, err := f.store.add(f.t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) setFinished(finished bool) {
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	f.router.finished = finished
}

func TestTrigger_LeavesRegularTicksAndPauseUnchanged(t *testing.T) {
	for _, put := range []func(*fixture){func(f *fixture) { f.put("@hourly", "", "") }, (*fixture).putStarter} {
		inBubble(t, func(t *testing.T, f *fixture) {
			put(f)
			advance(time.Hour) // the triggers have the time of a tick that is due
			f.wantTrigger("a", "")
			reply := f.wantTrigger("b", "")
			want := wire.ScheduleTrigger{ID: "b", Actor: "otto", At: time.Now().UTC(), Execution: reply.Execution, MessageID: reply.MessageID}
			if s := f.schedule(); s.LastTrigger != want || reply.Execution+reply.MessageID == "" || !s.LastRun.IsZero() || !s.NextRun.Equal(time.Now()) {
				t.Errorf("got %+v, want the last trigger %+v and a tick that is still due", s, want)
			}
			f.startRunner()
			advance(time.Minute)
			f.setPaused("s", true)
			f.wantTrigger("c", "")
			advance(2 * time.Hour)
			f.wantTicks("01:00:00", "01:00:00", "01:00:00", "01:01:00")
		})
	}
}

func TestTrigger_RepetitionPublishesOnce(t *testing.T) {
	timeout := protocol.Errorf(protocol.CodeTimeout, "no reply")
	message := func(f *fixture) { f.put("@yearly", "", "") }
	loseReply := func(_ context.Context, store func() error) error { store(); return timeout }
	loseRequest := func(context.Context, func() error) error { return timeout }
	for name, c := range map[string]struct {
		put       func(*fixture)
		intercept func(context.Context, func() error) error
		first     protocol.Code
		delay     time.Duration
	}{
		"confirmed message, beyond the dedup time": {message, nil, "", day},
		"message without a reply":                  {message, loseReply, protocol.CodeTimeout, time.Minute},
		"message that was lost":                    {message, loseRequest, protocol.CodeTimeout, day},
		"run without a reply":                      {(*fixture).putExclusive, loseReply, protocol.CodeTimeout, day},
		"run that was lost":                        {(*fixture).putExclusive, loseRequest, protocol.CodeTimeout, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fixture) {
				c.put(f)
				f.router.intercept = c.intercept
				f.wantTrigger("a", c.first)
				advance(c.delay)
				second := f.wantTrigger("a", "")
				advance(day)
				second.Duplicate = true
				if third := f.wantTrigger("a", ""); third != second {
					t.Errorf("got %+v, want %+v", third, second)
				}
				f.wantTicks("00:00:00")
			})
		})
	}
}

func TestTrigger_ReturnsRefusalWithoutFailingTheSchedule(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.putExclusive()
		f.wantTrigger("", protocol.CodeInvalidArgs)
		f.refuse(protocol.Errorf(protocol.CodeQuotaExceeded, "full"))
		f.wantTrigger("a", protocol.CodeQuotaExceeded)
		if s := f.schedule(); s.Failing || s.LastTrigger.ID != "" {
			t.Errorf("got %+v, want no failure and no last trigger", s)
		}
		f.refuse(nil)
		f.wantTrigger("b", "")
	})
}

func TestTrigger_DoesNotReopenExpiredRun(t *testing.T) {
	inBubble(t, func(_ *testing.T, f *fixture) {
		f.setRunState("")
		f.put("@yearly", "", "")
		f.wantTrigger("a", "")
		f.setRunState("")
		f.wantTrigger("b", protocol.CodeExecutionClosed)
	})
}

func TestTrigger_RemembersLimitedNumber(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.put("@yearly", "", "")
		for i := range wire.MaxScheduleTriggers + 1 {
			f.wantTrigger(strconv.Itoa(i), "")
		}
		if r, _ := load(t.Context(), f.bucket, "s"); len(r.Triggers) != wire.MaxScheduleTriggers || r.Triggers[0].ID != "1" {
			t.Errorf("got %+v, want the last %d triggers", r.Triggers, wire.MaxScheduleTriggers)
		}
	})
}

func TestTrigger_DoesNotOverlapWithTicks(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.putExclusive()
		advance(time.Hour - time.Second)
		f.router.intercept = func(_ context.Context, store func() error) error {
			advance(2 * time.Second) // the first tick comes while the trigger is starting its execution
			return store()
		}
		f.wantTrigger("a", "")
		f.wantTrigger("b", protocol.CodeConflict)
		advance(time.Hour) // the second tick comes while that execution is running
		f.setFinished(true)
		f.router.intercept = func(_ context.Context, store func() error) error {
			f.wantTrigger("c", protocol.CodeConflict) // the third tick is starting its execution
			return store()
		}
		advance(time.Hour)
		f.wantTicks("00:59:59", "03:00:00")
		if s := f.schedule(); s.Skipped != 2 {
			t.Errorf("got %+v, want two skipped ticks", s)
		}
	})
}
