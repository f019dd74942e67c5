package schedules

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// setPaused pauses or resumes a schedule.
func (f *fixture) setPaused(name string, paused bool) wire.SchedulePauseReply {
	f.t.Helper()
	p := pauser{f.bucket, f.gate}
	change := p.resume
	if paused {
		change = p.pause
	}
	reply, err := change(f.t.Context(), wire.ScheduleRequest{Name: name, Actor: "otto"})
	if err != nil || reply.Schedule.Paused != paused {
		f.t.Errorf("got %+v and %v, want paused: %t", reply, err, paused)
	}
	return reply
}

func TestPause_OmitsItsTicksWithoutReportingThem(t *testing.T) {
	for pause, want := range map[time.Duration]string{time.Minute: "00:03:00", 5 * time.Hour: "05:02:00"} {
		inBubble(t, func(t *testing.T, f *fixture) {
			r, _ := f.startRunner()
			f.put("* * * * *", "", "")
			advance(90 * time.Second)
			began, first := time.Now(), f.setPaused("s", true)
			advance(pause)
			if s := f.setPaused("s", true); !first.Changed || s.Changed || !s.Schedule.PausedAt.Equal(began) || s.Schedule.PausedBy != "otto" || !s.Schedule.NextRun.IsZero() {
				t.Errorf("got %+v and then %+v, want one pause by otto and no next run", first, s)
			}
			if s := f.setPaused("s", false); !s.Changed || time.Until(s.Schedule.NextRun) != 30*time.Second || s.Schedule.PausedBy != "" {
				t.Errorf("got %+v, want a resumed schedule that runs in 30 s", s)
			}
			advance(time.Minute)
			f.wantTicks("00:01:00", want)
			if _, failures := r.Stats(); failures > 0 || f.schedule().LastError != "" || f.schedule().Skipped > 0 {
				t.Errorf("got %+v and %d failures, want no missed or skipped tick", f.schedule(), failures)
			}
		})
	}
}

func TestResume_OfRunningScheduleKeepsDueTick(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.put("@hourly", "", "")
		advance(70 * time.Minute)
		if reply := f.setPaused("s", false); reply.Changed {
			t.Errorf("got %+v, want no change", reply)
		}
		f.startRunner()
		advance(time.Second)
		f.wantTicks("01:00:00")
	})
}

func TestPause_SurvivesTickInProgress(t *testing.T) {
	for _, refusal := range []error{nil, protocol.Errorf(protocol.CodeUnavailable, "outage")} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.refuse(refusal)
			f.router.intercept = func(_ context.Context, store func() error) error {
				f.setPaused("s", true)
				return store()
			}
			r, _ := f.startRunner()
			f.startRunner()
			f.put("@hourly", "", "")
			advance(150 * time.Minute)
			if failing, _ := r.Stats(); !f.schedule().Paused || f.router.requests != 1 || failing > 0 {
				t.Errorf("got %+v after %d publishes, with %d failing, want a pause after one", f.schedule(), f.router.requests, failing)
			}
			f.refuse(nil)
			f.router.mu.Lock()
			f.router.intercept = nil
			f.router.mu.Unlock()
			f.setPaused("s", false)
			advance(time.Hour)
			f.wantTicks("01:00:00", "03:00:00")
		})
	}
}

// pauseFailing pauses the schedule s after the routers have refused its ticks for a time, and then ends the refusal.
func (f *fixture) pauseFailing(failure time.Duration) {
	f.t.Helper()
	f.refuse(protocol.Errorf(protocol.CodeQuotaExceeded, "full"))
	advance(failure)
	f.setPaused("s", true)
	f.refuse(nil)
}

func TestPause_KeepsFailingTickUntilResume(t *testing.T) {
	for name, meanwhile := range map[string]func(f *fixture, stop func()){
		"same registry": func(*fixture, func()) {},
		"failover":      func(f *fixture, stop func()) { stop(); f.startRunner() },
		"replacement":   func(f *fixture, _ func()) { f.put("0 */5 * * *", "", "") },
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			r, stop := f.startRunner()
			f.put("@hourly", "", "")
			f.pauseFailing(70 * time.Minute)
			advance(time.Hour)
			if failing, _ := r.Stats(); failing > 0 || f.schedule().Failing {
				t.Errorf("%s: got %+v and %d failing schedules, want none", name, f.schedule(), failing)
			}
			meanwhile(f, stop)
			advance(2 * time.Hour)
			f.wantTicks()
			f.setPaused("s", false)
			advance(time.Second)
			f.wantTicks("01:00:00")
			advance(time.Hour)
			f.wantTicks("01:00:00", "05:00:00")
			if stored, _ := load(t.Context(), f.bucket, "s"); stored.LastError != "" || len(stored.Pauses) > 0 {
				t.Errorf("%s: got %+v, want no error and no stored pause", name, stored)
			}
		})
	}
}

func TestResume_PublishesKeptTicksAlthoughNewerOnesAreDue(t *testing.T) {
	inBubble(t, func(_ *testing.T, f *fixture) {
		_, stop := f.startRunner()
		f.put("* * * * *", "", "")
		f.pauseFailing(150 * time.Second)
		stop()
		advance(time.Hour)
		f.setPaused("s", false)
		advance(time.Minute) // no registry runs
		f.setPaused("s", true)
		advance(time.Hour)
		f.setPaused("s", false)
		advance(time.Minute)
		f.startRunner()
		advance(time.Second)
		f.wantTicks("00:01:00", "00:02:00", "01:03:00", "02:04:00")
	})
}

func TestResume_LimitsStoredPauses(t *testing.T) {
	// The schedule fails for this long between two pauses of an hour.
	for gap, wantPauses := range map[time.Duration]int{0: 1, time.Minute: maxPauses} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.put("* * * * *", "", "")
			advance(90 * time.Second)
			for range 2 * maxPauses {
				f.setPaused("s", true)
				advance(time.Hour)
				f.setPaused("s", false)
				advance(gap)
			}
			r, _ := load(t.Context(), f.bucket, "s")
			if len(r.Pauses) != wantPauses || strings.Contains(r.LastError, "skipped the ticks") != (gap > 0) {
				t.Errorf("gap %v: got %d pauses and the error %q, want %d, and an error only at the limit", gap, len(r.Pauses), r.LastError, wantPauses)
			}
		})
	}
}

func TestResume_ContinuesAfterClockWentBack(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.put("@hourly", "", "")
		f.pauseFailing(70 * time.Minute)
		setClock(t, 24*time.Hour)
		f.setPaused("s", false)
		advance(time.Minute)
		setClock(t, 0)
		advance(time.Hour)
		f.wantTicks("01:00:00", "02:00:00")
	})
}

func TestPause_SurvivesReplace(t *testing.T) {
	inBubble(t, func(_ *testing.T, f *fixture) {
		f.startRunner()
		f.put("@hourly", "", "old")
		f.setPaused("s", true)
		f.put("30 * * * *", "", "new")
		advance(2 * time.Hour)
		f.setPaused("s", false)
		advance(time.Hour)
		f.wantTicks("02:30:00")
	})
}

func TestPause_SurvivesDeploymentsAndRollback(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.declare(shopJob("clean", "@hourly", "1"))
		f.setPaused("shop.clean", true)
		advance(90 * time.Minute)
		f.declare(shopJob("clean", "15 * * * *", "2"))
		f.declare() // a rollback to a version without the schedule
		advance(3 * endedRetention)
		if s := f.schedule(); !s.Paused || s.EndedAt.IsZero() {
			t.Errorf("got %+v, want a paused schedule that has ended", s)
		}
		if _, err := f.trigger("shop.clean", "a"); protocol.CodeOf(err) != protocol.CodeConflict {
			t.Errorf("got %v from a trigger of the ended schedule, want CONFLICT", err)
		}
		f.declare(shopJob("clean", "45 * * * *", "3"))
		advance(time.Hour)
		if s := f.setPaused("shop.clean", false).Schedule; s.LastError != "" {
			t.Errorf("got %+v, want no error", s)
		}
		advance(time.Hour)
		f.wantTicks("05:45:00")
	})
}

func TestPause_OfEndedScheduleLastsUntilRemovalOrResume(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.store.CheckUndeclared = func(context.Context, string) error { return nil }
		version := func(prefix string, n int) []clientwire.DeclaredSchedule {
			all := make([]clientwire.DeclaredSchedule, n)
			for i := range all {
				all[i] = shopJob(prefix+strconv.Itoa(i), "@daily", "{}")
			}
			return all
		}
		f.declare(version("a", wire.MaxApplicationSchedules)...)
		f.setPaused("shop.a0", true)
		f.setPaused("shop.a1", true)
		f.declare(version("b", wire.MaxApplicationSchedules-2)...) // needs the room of all the others
		f.declare()
		advance(2 * endedRetention)
		f.wantCounts(2, 2)
		f.setPaused("shop.a0", false)
		if _, err := f.store.remove(t.Context(), wire.ScheduleRemoveRequest{Name: "shop.a1"}); err != nil {
			t.Error(err)
		}
		advance(time.Second)
		f.wantCounts(0, 0)
	})
}

func TestControls_NeedFormatLevelAndExcludeOlderBuilds(t *testing.T) {
	for name, control := range map[string]func(*fixture, string) error{
		"pause": func(f *fixture, name string) error {
			_, err := pauser{f.bucket, f.gate}.pause(f.t.Context(), wire.ScheduleRequest{Name: name})
			return err
		},
		"trigger": func(f *fixture, name string) error {
			_, err := f.trigger(name, "a")
			return err
		},
	} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.put("@hourly", "", "")
			f.gate.Set(format.Oldest)
			for schedule, want := range map[string]protocol.Code{"s": protocol.CodeUnsupported, "other": protocol.CodeNotFound, "a.>": protocol.CodeInvalidName} {
				if err := control(f, schedule); protocol.CodeOf(err) != want || f.bucket.last != 1 || f.router.requests > 0 {
					t.Errorf("%s of %s: got %v, want %s and no effect", name, schedule, err, want)
				}
			}
			f.gate.Set(format.Newest)
			err := control(f, "s")
			if r, _ := load(t.Context(), f.bucket, "s"); err != nil || r.MinWriter <= format.Oldest {
				t.Errorf("%s: got %v and the level %d, want a record that 0.4.0 refuses", name, err, r.MinWriter)
			}
		})
	}
}
