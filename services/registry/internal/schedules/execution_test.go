package schedules

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func (f *fakeRouter) Status(_ context.Context, id string) (status protocol.ExecutionStatus, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, subject := range f.subjects {
		if strings.HasSuffix(subject, ".queue."+id+".first") {
			status.State, status.Finished = protocol.ExecutionOpen, f.finished
			status.Published++
		}
	}
	return status, nil
}

func (f *fakeRouter) Close(_ context.Context, id string, c *clientwire.Completion) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closeErr == nil && !slices.Contains(f.closed, id+"/"+c.Route) {
		f.closed = append(f.closed, id+"/"+c.Route)
	}
	return f.closeErr
}

// putStarter adds the schedule s, which starts an execution every hour.
func (f *fixture) putStarter() {
	f.t.Helper()
	spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "first", OnSuccess: "last"}
	if _, err := f.store.add(f.t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec}); err != nil {
		f.t.Fatal(err)
	}
}

// wantExecutions checks that exactly the ticks at the given hours have one message and a closed execution.
func (f *fixture) wantExecutions(hours ...string) {
	f.t.Helper()
	ticks, closed := make([]string, len(hours)), make([]string, len(hours))
	for i, hour := range hours {
		ticks[i], closed[i] = hour+":00:00", "s-20000101T"+hour+"0000Z/last"
	}
	f.wantTicks(ticks...)
	if r, err := load(f.t.Context(), f.bucket, "s"); err != nil || len(r.Unclosed) > 0 || r.Failing || r.Removed {
		f.t.Errorf("got the record %+v and %v, want no remaining work", r, err)
	}
	f.router.mu.Lock()
	defer f.router.mu.Unlock()
	if !slices.Equal(f.router.closed, closed) {
		f.t.Errorf("got the closed executions %q, want %q", f.router.closed, closed)
	}
}

func TestStart_ClosesOneExecutionPerTickAcrossCrash(t *testing.T) {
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

func TestStart_ClosesLatePublishOfRemovedSchedule(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.router.intercept = func(_ context.Context, store func() error) error {
			<-time.After(20 * time.Second)
			return store()
		}
		f.startRunner()
		f.startRunner()
		f.putStarter()
		advance(time.Hour)
		if _, err := f.store.remove(t.Context(), wire.ScheduleRemoveRequest{Name: "s"}); err != nil {
			t.Fatal(err)
		}
		advance(5 * time.Minute)
		f.wantExecutions("01")
	})
}

func TestStart_ReportsAndRetriesFailedClose(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.router.closeErr = protocol.Errorf(protocol.CodeUnavailable, "refused")
		f.startRunner()
		f.putStarter()
		advance(70 * time.Minute)
		if s := f.schedule(); !s.Failing || !strings.Contains(s.LastError, "s-20000101T010000Z") {
			t.Errorf("got %+v, want a failing schedule whose error names the execution", s)
		}
		f.router.mu.Lock()
		f.router.closeErr = nil
		f.router.mu.Unlock()
		advance(time.Minute)
		f.wantExecutions("01")
	})
}

func TestSkipIfPending_WaitsForPreviousExecution(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "first", OnSuccess: "last", SkipIfPending: true}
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
