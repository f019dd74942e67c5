package task_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// world is the storage and the messages that outlive a manager. It implements task.Kind.
type world struct {
	t *testing.T
	m *task.Manager

	mu        sync.Mutex
	epoch     int
	storeID   string
	records   map[string][]byte
	remaining int64
	processed int64
	failed    int64
	failing   bool          // every processed message fails again
	latency   time.Duration // between the effect of a step and its reply
	err       error         // returned by Step and Check, without effect
	slowCheck time.Duration // duration of the next Check
	lostReply bool          // the next Step takes effect but times out
}

func newWorld(t *testing.T, messages int64) *world {
	w := &world{t: t, records: map[string][]byte{}, remaining: messages}
	w.takeOver()
	return w
}

// takeOver starts a new manager and fences the previous one, which keeps running.
func (w *world) takeOver() {
	w.mu.Lock()
	w.epoch++
	o := task.Options{Store: fencedStore{w, w.epoch}, StoreID: w.storeID, Records: maps.Clone(w.records), Kinds: map[string]task.Kind{"test": w}}
	w.mu.Unlock()
	m := task.Start(o)
	w.m = m
	w.t.Cleanup(func() { m.Stop(context.Background()) })
}

type fencedStore struct {
	w     *world
	epoch int
}

func (s fencedStore) Put(id string, value []byte) func(context.Context) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if s.epoch != s.w.epoch {
		return func(context.Context) error { return protocol.Errorf(protocol.CodeUnavailable, "fenced") }
	}
	s.w.records[id] = value
	if value == nil {
		delete(s.w.records, id)
	}
	return func(context.Context) error { return nil }
}

func (w *world) Step(ctx context.Context, _ *wire.Task, _ string, limit int) (task.Result, error) {
	w.mu.Lock()
	if w.err != nil {
		defer w.mu.Unlock()
		return task.Result{Exact: true}, w.err
	}
	result := task.Result{Count: min(int64(limit), w.remaining)}
	w.remaining -= result.Count
	w.processed += result.Count
	if w.failing {
		w.failed += result.Count
	}
	if w.remaining > 0 {
		result.Next = "more"
	}
	latency, lost := w.latency, w.lostReply
	w.lostReply = false
	w.mu.Unlock()
	if !mesh.Sleep(ctx, latency) || lost {
		return task.Result{}, protocol.Errorf(protocol.CodeTimeout, "no reply")
	}
	return result, nil
}

func (w *world) Check(ctx context.Context, _ *wire.Task) (int64, error) {
	var delay time.Duration
	w.set(func() { delay, w.slowCheck = w.slowCheck, 0 })
	if delay > 0 {
		mesh.Sleep(ctx, delay)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failed, w.err
}

func (w *world) set(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

func (w *world) count() (n int64) {
	w.set(func() { n = w.processed })
	return n
}

func (w *world) add(t wire.Task) wire.TaskRequest {
	w.t.Helper()
	t.ID, t.Kind = task.NewID(), "test"
	w.set(func() { t.Total = w.remaining })
	w.ok(w.m.Add(w.t.Context(), task.Record{Task: t}))
	return wire.TaskRequest{ID: t.ID, Actor: "alice"}
}

func (w *world) ok(t wire.Task, err error) wire.Task {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
	return t
}

// after lets d pass and returns the task, which must then have the given state.
func (w *world) after(d time.Duration, q wire.TaskRequest, state wire.TaskState) wire.Task {
	w.t.Helper()
	<-time.After(d)
	synctest.Wait()
	t := w.ok(w.m.Get(w.t.Context(), q))
	if t.State != state {
		w.t.Fatalf("got %+v, want state %s", t, state)
	}
	return t
}

func TestRate_IsHeldWithinTenPercent(t *testing.T) {
	for _, rate := range []float64{0.2, 3, 70, 1000, 4000} {
		for _, latency := range []time.Duration{0, 10 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(rate, "_", latency), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWorld(t, math.MaxInt64)
					w.latency = latency
					q := w.add(wire.Task{Rate: rate})
					window := max(10, 20/rate)
					got := w.after(time.Duration(window)*time.Second, q, wire.TaskRunning).Done
					if want := rate * window; math.Abs(float64(got)-want) > want/10 {
						t.Errorf("got %d messages in %v s, want %v", got, window, want)
					}
				})
			})
		}
	}
}

func TestLimit_IsExact(t *testing.T) {
	for _, limit := range []int64{1, 19, 21, 4567} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 5000)
			if got := w.after(0, w.add(wire.Task{Limit: limit}), wire.TaskCompleted); got.Done != limit || w.count() != limit {
				t.Errorf("got %+v and %d processed messages, want %d", got, w.count(), limit)
			}
		})
	}
}

func TestLimit_HoldsAcrossFailoversAndLostReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 5000)
		w.latency, w.lostReply = time.Second, true
		q := w.add(wire.Task{Limit: 1000})
		for range 5 {
			w.after(2500*time.Millisecond, q, wire.TaskRunning)
			w.takeOver()
		}
		got := w.after(time.Minute, q, wire.TaskCompleted)
		if w.count() != 1000 || got.Done != 700 || got.Unconfirmed != 300 {
			t.Errorf("got %+v and %d processed messages, want 1000, of which 6 batches of 50 are unconfirmed", got, w.count())
		}
	})
}

func TestLimit_UsedUpByLostRepliesFailsTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 10)
		w.lostReply = true
		if got := w.after(time.Minute, w.add(wire.Task{Limit: 1}), wire.TaskFailed); got.Unconfirmed != 1 || w.count() != 1 {
			t.Errorf("got %+v and %d processed messages, want one unconfirmed message", got, w.count())
		}
	})
}

func TestStop_StoresResultOfLastBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 5000)
		w.latency = time.Second
		q := w.add(wire.Task{})
		w.after(1500*time.Millisecond, q, wire.TaskRunning)
		w.m.Stop(t.Context())
		if _, err := w.m.Get(t.Context(), q); protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Errorf("got %v after Stop, want UNAVAILABLE", err)
		}
		w.takeOver()
		if got := w.after(time.Minute, q, wire.TaskCompleted); got.Done != 5000 || got.Unconfirmed != 0 {
			t.Errorf("got %+v, want 5000 confirmed messages", got)
		}
	})
}

func TestPause_LastsUntilResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		w.latency = 100 * time.Millisecond
		q := w.add(wire.Task{Rate: 10})
		w.after(1050*time.Millisecond, q, wire.TaskRunning)
		paused := w.ok(w.m.Pause(t.Context(), q))
		w.takeOver()
		w.after(time.Hour, q, wire.TaskPaused)
		if paused.Done != w.count() || paused.Reason != "paused by alice" {
			t.Errorf("got %+v, want the final count %d and the actor", paused, w.count())
		}
		w.ok(w.m.Resume(t.Context(), wire.TaskResumeRequest{ID: q.ID, Rate: 500}))
		if got := w.after(3*time.Second, q, wire.TaskCompleted); got.Done != 1000 || got.Reason != "" {
			t.Errorf("got %+v, want 1000 messages and no reason", got)
		}
	})
}

func TestRestore_PausesRunningTasksUntilResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		running, paused := w.add(wire.Task{Rate: 1}), w.add(wire.Task{Rate: 1})
		w.ok(w.m.Pause(t.Context(), paused))
		w.after(1500*time.Millisecond, running, wire.TaskRunning)
		before := w.count()
		w.storeID = "restored"
		for range 2 { // the pause must also outlast a failover
			w.takeOver()
			if got := w.after(time.Hour, running, wire.TaskPaused); !strings.Contains(got.Reason, "backup") || w.count() != before {
				t.Errorf("got %+v and %d processed messages, want the backup as the reason and %d", got, w.count(), before)
			}
		}
		if got := w.after(0, paused, wire.TaskPaused); got.Reason != "paused by alice" {
			t.Errorf("got reason %q for the task that was already paused, want it unchanged", got.Reason)
		}
		w.ok(w.m.Resume(t.Context(), wire.TaskResumeRequest{ID: running.ID}))
		w.takeOver()
		w.after(time.Hour, running, wire.TaskCompleted)
	})
}

func TestCancel_IsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		q := w.add(wire.Task{Rate: 1})
		w.after(time.Second, q, wire.TaskRunning)
		canceled := w.ok(w.m.Cancel(t.Context(), q))
		w.ok(w.m.Cancel(t.Context(), q))
		_, errPause := w.m.Pause(t.Context(), q)
		_, errResume := w.m.Resume(t.Context(), wire.TaskResumeRequest{ID: q.ID})
		if protocol.CodeOf(errPause) != protocol.CodeConflict || protocol.CodeOf(errResume) != protocol.CodeConflict {
			t.Errorf("got %v and %v, want CONFLICT", errPause, errResume)
		}
		w.takeOver()
		w.after(time.Hour, q, wire.TaskCancelled)
		if w.count() != canceled.Done {
			t.Errorf("got %d processed messages, want %d", w.count(), canceled.Done)
		}
	})
}

func TestOutage_WaitsWithReasonAndEndsWithoutBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 5000)
		q := w.add(wire.Task{Rate: 100, Limit: 1000})
		w.after(time.Second, q, wire.TaskRunning)
		w.set(func() { w.err = protocol.Errorf(protocol.CodeUnavailable, "broker b is down") })
		waiting := w.after(time.Hour, q, wire.TaskRunning)
		if waiting.Reason != "waiting: broker b is down" {
			t.Errorf("got reason %q, want the error", waiting.Reason)
		}
		w.set(func() { w.err = nil })
		if got := w.after(2*time.Second, q, wire.TaskRunning); got.Reason != "" || got.Done-waiting.Done > 210 {
			t.Errorf("got %+v 2 s after the outage, want no reason and at most %d messages", got, waiting.Done+210)
		}
		if got := w.after(time.Minute, q, wire.TaskCompleted); got.Done != 1000 {
			t.Errorf("got %+v, want the whole limit", got)
		}
	})
}

func TestSlowStep_IsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		w.latency = time.Minute
		if got := w.after(10*time.Second, w.add(wire.Task{}), wire.TaskRunning); !strings.Contains(got.Reason, "slow") {
			t.Errorf("got reason %q, want one about the slow reply", got.Reason)
		}
	})
}

func TestPermanentError_FailsTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		w.err = protocol.Errorf(protocol.CodeUnsupported, "no dead letters on this broker")
		if got := w.after(0, w.add(wire.Task{}), wire.TaskFailed); got.Reason != w.err.Error() {
			t.Errorf("got reason %q, want %q", got.Reason, w.err)
		}
	})
}

func TestFailures_PauseTaskUntilFixed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		w.failing = true
		q := w.add(wire.Task{Rate: 10, MaxFailedPercent: 20})
		for round := range int64(2) {
			got := w.after(time.Minute, q, wire.TaskPaused)
			if got.Done < 10*(round+1) || got.Done > 14*(round+1) || got.FailedAgain < 10 || !strings.Contains(got.Reason, "waybill task resume "+q.ID) {
				t.Fatalf("got %+v, want a pause after about 10 more messages, with the remedy", got)
			}
			if round == 1 { // failures that arrive during the pause must not cause the next one
				w.set(func() { w.failing, w.failed = false, w.failed+15 })
			}
			w.ok(w.m.Resume(t.Context(), wire.TaskResumeRequest{ID: q.ID}))
		}
		w.after(time.Hour, q, wire.TaskCompleted)
	})
}

func TestFailures_PauseTaskSoonAfterOneSlowCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 100_000)
		w.slowCheck = 10 * time.Second
		q := w.add(wire.Task{Rate: 100, MaxFailedPercent: 20})
		w.after(11*time.Second, q, wire.TaskRunning)
		w.set(func() { w.failing = true })
		w.after(5*time.Second, q, wire.TaskPaused)
	})
}

func TestFailures_AreToleratedUpToThreshold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		q := w.add(wire.Task{Rate: 10, MaxFailedPercent: 20})
		w.after(10*time.Second, q, wire.TaskRunning)
		w.set(func() { w.failed = 20 })
		w.after(time.Second, q, wire.TaskRunning)
		w.set(func() { w.failing = true })
		w.after(time.Second, q, wire.TaskPaused)
		w.ok(w.m.Resume(t.Context(), wire.TaskResumeRequest{ID: q.ID, MaxFailedPercent: 100}))
		w.after(time.Hour, q, wire.TaskCompleted)
	})
}

func TestFailures_AreCountedAfterTaskHasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		trial, paused := w.add(wire.Task{Limit: 10, MaxFailedPercent: 20}), w.add(wire.Task{Rate: 1, MaxFailedPercent: 20})
		ended := w.after(time.Second, trial, wire.TaskCompleted)
		w.ok(w.m.Pause(t.Context(), paused))
		w.set(func() { w.failed = 7 })
		if got := w.after(24*time.Hour, trial, wire.TaskCompleted); got.FailedAgain != 7 || !got.UpdatedAt.Equal(ended.UpdatedAt) {
			t.Errorf("got %+v, want 7 failures and the time of the end, %v", got, ended.UpdatedAt)
		}
		w.set(func() { w.failed = 10 })
		w.takeOver()
		if page, _ := w.m.List(t.Context(), wire.TasksRequest{}); page.Tasks[0].FailedAgain != 10 || page.Tasks[1].FailedAgain != 10 {
			t.Errorf("got %+v, want 10 failures of the paused and of the completed task", page.Tasks)
		}
		w.set(func() { w.failed, w.err = 0, protocol.Errorf(protocol.CodeUnavailable, "broker b is down") })
		if got := w.after(time.Second, trial, wire.TaskCompleted); got.FailedAgain != 10 {
			t.Errorf("got %d failures during an outage, want the last count of 10", got.FailedAgain)
		}
	})
}

func TestFailures_SlowRecountNeitherBlocksReadsNorRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 10)
		q := w.add(wire.Task{MaxFailedPercent: 20})
		w.after(0, q, wire.TaskCompleted)
		w.set(func() { w.failed, w.slowCheck = 3, 10*time.Second })
		began := time.Now()
		w.after(time.Second, q, wire.TaskCompleted)
		if time.Since(began) > 2*time.Second {
			t.Errorf("the read returned after %v, want at most 2s", time.Since(began))
		}
		w.after(10*time.Second, q, wire.TaskCompleted)
		w.set(func() { w.failed = 4 })
		soon, later := w.after(3*time.Minute, q, wire.TaskCompleted), w.after(time.Minute, q, wire.TaskCompleted)
		if soon.FailedAgain != 3 || later.FailedAgain != 4 {
			t.Errorf("got %d and then %d failures, want 3 until 200 s after the slow count, and then 4", soon.FailedAgain, later.FailedAgain)
		}
	})
}

func TestRetention_KeepsActiveAndRecentTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		active := w.add(wire.Task{Rate: 0.001})
		first := w.add(wire.Task{Limit: 1})
		for range task.MaxFinished {
			<-time.After(time.Second)
			w.add(wire.Task{Limit: 1, Selector: wire.DLQSelector{Search: strings.Repeat("x", 8000)}})
		}
		synctest.Wait()
		w.takeOver()
		if _, err := w.m.Get(t.Context(), first); protocol.CodeOf(err) != protocol.CodeNotFound {
			t.Errorf("got %v for the oldest finished task, want NOT_FOUND", err)
		}
		one, _ := w.m.List(t.Context(), wire.TasksRequest{})
		two, _ := w.m.List(t.Context(), wire.TasksRequest{Before: one.Tasks[len(one.Tasks)-1].CreatedAt})
		if n := len(one.Tasks) + len(two.Tasks); !one.More || two.More || n != task.MaxFinished+1 || two.Tasks[len(two.Tasks)-1].ID != active.ID {
			t.Errorf("got pages of %d and %d tasks, want %d tasks that end with the active one", len(one.Tasks), len(two.Tasks), task.MaxFinished+1)
		}
	})
}

func TestAdd_IsIdempotentAndBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		add := func(id, search string) error {
			_, err := w.m.Add(t.Context(), task.Record{Task: wire.Task{ID: id, Kind: "test", Rate: 0.01, Selector: wire.DLQSelector{Search: search}}})
			return err
		}
		if err := add("large", strings.Repeat("x", 50<<10)); protocol.CodeOf(err) != protocol.CodeLimitExceeded {
			t.Errorf("got %v for a large task, want LIMIT_EXCEEDED", err)
		}
		for i := range 2 * task.MaxActive {
			if err := add(strconv.Itoa(i/2), ""); err != nil {
				t.Fatal(err)
			}
		}
		if err := add("extra", ""); protocol.CodeOf(err) != protocol.CodeLimitExceeded {
			t.Errorf("got %v for too many tasks, want LIMIT_EXCEEDED", err)
		}
		synctest.Wait()
		if w.count() != task.MaxActive {
			t.Errorf("got %d processed messages, want one for each of %d tasks", w.count(), task.MaxActive)
		}
	})
}

func TestApplications_SeeOnlyTheirTasksAndHaveAShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000)
		shop := wire.DLQSelector{Applications: wire.Applications{"shop"}}
		ofAll := w.add(wire.Task{Limit: 1})
		ofBoth := w.add(wire.Task{Limit: 1, Selector: wire.DLQSelector{Applications: wire.Applications{"shop", "till"}}})
		for _, q := range []wire.TaskRequest{ofAll, ofBoth} {
			q.Applications = shop.Applications
			if _, err := w.m.Cancel(t.Context(), q); protocol.CodeOf(err) != protocol.CodeNotFound {
				t.Errorf("got %v for a task that selects more, want NOT_FOUND", err)
			}
		}
		for range 2 * task.MaxFinished {
			<-time.After(time.Second)
			w.add(wire.Task{Limit: 1, Selector: shop})
		}
		w.after(time.Second, ofAll, wire.TaskCompleted) // it was not displaced
		if page, _ := w.m.List(t.Context(), wire.TasksRequest{Applications: shop.Applications}); len(page.Tasks) != task.MaxFinished-1 {
			t.Errorf("got %d tasks, want %d", len(page.Tasks), task.MaxFinished-1)
		}
		for range 8 {
			w.add(wire.Task{Rate: 0.001, Selector: shop})
		}
		if _, err := w.m.Add(t.Context(), task.Record{Task: wire.Task{ID: "extra", Kind: "test", Selector: shop}}); protocol.CodeOf(err) != protocol.CodeLimitExceeded {
			t.Errorf("got %v for a ninth active task, want LIMIT_EXCEEDED", err)
		}
		w.add(wire.Task{Selector: wire.DLQSelector{Applications: wire.Applications{"till"}}})
	})
}

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/ops/task", map[string]any{"record": task.Record{}})
}
