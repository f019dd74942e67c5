//go:build integration

package skew_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/deploy/skew/backlog/level7"
	"github.com/waybill-mq/waybill/test/harness"
)

// The queues of the subscribers that level7Saver adds.
const (
	stableObserver = "numbers::observer:worker:ledger"
	filteredGroup  = "numbers::@sorters"
	workerWatchers = wire.TopicWorkersChanged + "::@watchers"
)

// level7Work checks the state that level7Saver has added, and finishes its work.
type level7Work struct {
	*savedMesh
	*savedWorker
	level7Manifest

	app *level7.App
}

func (w *level7Work) connect() {
	w.app = level7.New(w.url, w.key("worker"), w.Ticks)
	w.savedWorker = newSavedWorker(w.t, w.app.Base)
}

func (w *level7Work) finishPresentWork() {
	w.connect()
	w.checkUsers()
	w.checkHistory()
	w.checkRuns()
	w.checkDeadLetters()
	w.checkSchedules()
	w.expectOptions("*/seven.count", map[string]string{"queue_concurrency": "4", "run_concurrency": "2"})
	w.serve()
	w.finishReadyWork()
	w.finishStoppedWork()
	w.finishSubscriptions()
	w.checkVersions()
	w.do("queue define missing")
	w.drain()
}

func (w *level7Work) checkUsers() {
	w.request(http.MethodGet, "/metrics", w.bearer("prometheus"), http.StatusOK)
	w.request(http.MethodGet, "/api/v1/queues", w.bearer("prometheus"), http.StatusForbidden)
	w.request(http.MethodGet, "/api/v1/queues", w.OpenSession, http.StatusOK)
	w.request(http.MethodGet, "/api/v1/queues", w.EndedSession, http.StatusUnauthorized)
}

// checkHistory reads every finished job and run, whether it is in the history or still in a ledger.
func (w *level7Work) checkHistory() {
	t, ctx := w.t, w.t.Context()
	w.expectEqual("the number of finished jobs", len(w.FinishedJobs), level7.FinishedJobs)
	for i, id := range w.FinishedJobs {
		if got, err := w.app.Pad.Handle(id).Result(ctx); got != level7.Padded(i) {
			t.Errorf("job %d: got the result %.20q of %d bytes (error: %v), want %.20q", i, got, len(got), err, level7.Padded(i))
		}
	}
	var ids []string
	for i := range level7.FinishedRuns {
		id := level7.FinishedRun(i)
		ids = append(ids, id)
		labels := app.Labels{"tenant": "history", "run": id}
		w.expectRun(id, runFacts{State: "succeeded", Labels: protocol.Labels(labels), StateValue: strconv.Itoa(i), Untaken: protocol.SignalCounts{"stray": 1}})
		// A start with any other input would return CONFLICT.
		run, err := w.app.Ask.Start(ctx, level7.Wait{Names: []string{"message"}, Padding: level7.Padded(i)}, app.ExecutionID(id), labels)
		must(t, err)
		if got, err := run.Result(ctx); got != id {
			t.Errorf("run %s: got the result %q (error: %v), want its id", id, got, err)
		}
		w.expectDuplicateSignal(id, i)
	}
	w.expectEqual("the runs with the label", w.runIDs("--label tenant=history"), ids)
}

// runFacts is the part of a run's status that level 7 has added.
type runFacts struct {
	State      protocol.ExecutionState
	Labels     protocol.Labels
	StateValue string
	Untaken    protocol.SignalCounts
	Failed     int64
}

func (w *level7Work) expectRun(id string, want runFacts) {
	w.t.Helper()
	s, err := w.app.Execution(id).Status(w.t.Context())
	must(w.t, err)
	w.expectEqual("run "+id, runFacts{s.State, s.Labels, string(s.StateValue), s.UntakenSignals, s.Failed}, want)
}

func (w *level7Work) expectDuplicateSignal(id string, value int) {
	w.t.Helper()
	if isDuplicate, err := w.app.Signal(w.t.Context(), id, "message", value); !isDuplicate {
		w.t.Errorf("run %s: got the error %v for the repeated signal %d, want a duplicate", id, err, value)
	}
}

// runIDs returns the sorted ids of the application's runs that the flags select.
func (w *level7Work) runIDs(flags string) (ids []string) {
	var runs []protocol.ExecutionStatus
	w.read("execution ls --application seven "+flags, &runs)
	for _, s := range runs {
		ids = append(ids, s.Execution)
	}
	slices.Sort(ids)
	return ids
}

func (w *level7Work) checkRuns() {
	w.expectRun("chat", runFacts{State: "running", Labels: protocol.Labels{"tenant": "acme"}, StateValue: "1", Untaken: protocol.SignalCounts{"message": 1}})
	w.expectRun("peeked", runFacts{State: "running"})
	w.expectRun("late", runFacts{State: "running", Failed: 1})
	w.expectRun("too-late", runFacts{State: "succeeded", Failed: 2})
	w.expectRun("held", runFacts{State: "cancelled"})
	for value := 1; value <= 3; value++ {
		w.expectDuplicateSignal("chat", value)
	}
}

func (w *level7Work) checkDeadLetters() {
	var got []string
	var page wire.DLQPage
	w.read("dlq ls", &page)
	for _, d := range page.DeadLetters {
		if !strings.Contains(d.Queue, "/seven.") {
			continue
		}
		cause, _, _ := strings.Cut(d.Error, ":")
		got = append(got, fmt.Sprintf("%s [%s]: %s", d.Queue, d.Labels, cause))
	}
	slices.Sort(got)
	w.expectEqual("the dead letters", got, []string{
		"/jobs/seven.note [tenant=acme]: the handler is broken",
		"/queue/late/seven.count []: emitted after its handler had returned",
		"/queue/too-late/seven.count []: a close has overtaken this row of the outbox",
		"/queue/too-late/seven.count []: emitted after its handler had returned",
	})
	var all struct {
		Tasks []wire.Task `json:"tasks"`
	}
	w.read("task ls", &all)
	tasks := slices.DeleteFunc(all.Tasks, func(task wire.Task) bool { return task.Kind != "discard" })
	if len(tasks) != 1 || tasks[0].Selector.Labels.String() != "tenant=gone" || tasks[0].Done != 1 {
		w.t.Errorf("got the discards %+v, want one, of one dead letter with tenant=gone", tasks)
	}
}

func (w *level7Work) checkSchedules() {
	got := make(map[string]string)
	for name, s := range w.schedules() {
		if s.Application == "seven" {
			got[name] = fmt.Sprintf("%s, paused by %q, ended %t, trigger %q", s.Cron, s.PausedBy, !s.EndedAt.IsZero(), s.LastTrigger.ID)
		}
	}
	next := level7.Daily(w.Ticks.Next)
	w.expectEqual("the declared schedules", got, map[string]string{
		"seven.changed": level7.Daily(w.Ticks.Past) + `, paused by "", ended false, trigger ""`,
		"seven.dropped": level7.Never + `, paused by "admin", ended true, trigger ""`,
		"seven.job":     next + `, paused by "", ended false, trigger ""`,
		"seven.paused":  next + `, paused by "admin", ended false, trigger "incident"`,
		"seven.run":     next + `, paused by "", ended false, trigger ""`,
	})
	var reply wire.ScheduleTriggerReply
	w.read("schedule trigger seven.paused --id incident", &reply)
	w.expectEqual("whether the repeated trigger is a duplicate", reply.Duplicate, true)
}

// expectOptions requires that the given options of a queue have these values.
func (w *level7Work) expectOptions(queue string, want map[string]string) {
	w.t.Helper()
	var report wire.OptionsReport
	w.read("queue options "+queue, &report)
	for name, value := range want {
		w.expectEqual(name+" of "+queue, fmt.Sprint(report.Options[name].Value), value)
	}
}

// saltedRuns returns the ids of the runs of the schedule "salted", once there are n.
func (w *level7Work) saltedRuns(n int) (ids []string) {
	harness.Await(w.t, "the runs of the salted schedule", func() bool {
		ids = w.runIDs("--prefix seven-salted-")
		return len(ids) == n
	})
	return ids
}

func (w *level7Work) finishReadyWork() {
	w.expectCalls(
		"note ready, attempt 1, tenant=acme", "ending 1 of ready is succeeded, tenant=acme", "ending 1 of dead is failed, tenant=acme",
		"note paused, attempt 1", "ending 1 of held is cancelled", "late: count 1", w.saltedRuns(1)[0]+": count 8",
		// The jobs that precede the change of the ordering keep their group, and finish first. A changed priority applies to all.
		`sort call 1: 1, group "a"`, `sort call 2: 2, group "a"`, `sort call 3: 3, group "a"`, `sort call 4: 4, group "region-4"`,
		`rank call 1: 3, group ""`, `rank call 2: 2, group ""`, `rank call 3: 1, group ""`,
		"chat: message is 2, 2 turns left"+inChat, "chat: message is 3, 1 turns left"+inChat,
		"decided: refuse is 4, 0 turns left", "peeked: go is 5, 1 turns left", "peeked: go is 5, 0 turns left",
	)
}

// inChat ends the description of each call in the run "chat".
const inChat = ", tenant=acme, correlation request-1"

// finishStoppedWork resumes the work that waits for a signal, a close or an operator.
func (w *level7Work) finishStoppedWork() {
	t, ctx := w.t, w.t.Context()
	for id, name := range map[string]string{"chat": "message", "either": "refuse", "peeking": "go"} {
		_, err := w.app.Signal(ctx, id, name, 6)
		must(t, err)
	}
	w.do("dlq redrive --label tenant=acme")
	w.do("dlq redrive --execution late")
	w.expectCalls(
		"chat: message is 6, 0 turns left"+inChat, "ending 1 of chat is succeeded"+inChat,
		"either: refuse is 6, 0 turns left", "peeking: go is 6, 0 turns left", "peeking: go is 6, 0 turns left",
		"note dead, attempt 1, tenant=acme", "ending 2 of dead is succeeded, tenant=acme", "late: count 2",
	)
	if got := w.refusal("admin", "dlq redrive --execution too-late"); !strings.Contains(got, "CONFLICT") {
		t.Errorf("redrive in a run that has succeeded: got %q, want CONFLICT", got)
	}
	w.do("dlq discard --execution too-late --yes")

	must(t, w.app.CloseExecution(ctx, "purged"))
	if got, err := w.app.Execution("purged").Wait(ctx); got.State != protocol.ExecutionFailed || !strings.Contains(got.Cause, "the queue of stage seven.count was purged by admin") {
		t.Errorf("got the state %q and the cause %q (error: %v), want a failure that names the purge", got.State, got.Cause, err)
	}
}

// finishSubscriptions consumes the backlogs of the offline subscribers, which have kept receiving their topics.
func (w *level7Work) finishSubscriptions() {
	t, ctx := w.t, w.t.Context()
	w.do(`pub topic numbers {"n":2}`)
	c := harness.Connect(t, w.url, client.Auth(natsauth.Options{NKey: w.key("worker")}), client.Name("saved"))
	observe := func(name, topic string, opts ...client.WorkOption) {
		_, err := c.Observe(ctx, topic, func(_ context.Context, d *client.Delivery) error {
			w.app.Calls <- name + " " + string(d.Data)
			return nil
		}, opts...)
		must(t, err)
	}
	observe("ledger", "numbers", client.ObserverID("ledger"))
	observe("small", "numbers", client.ConsumerGroup("sorters"), client.ObserverID("small"), client.Filter(smallFilter))
	w.expectCalls(`ledger {"n":1}`, `ledger {"n":50}`, `ledger {"n":99}`, `ledger {"n":2}`, `small {"n":1}`, `small {"n":2}`)
	if got := w.observers("numbers")[filteredGroup].OfflineFilters; len(got) != 1 || got[0].Member != "worker:large" || got[0].Filter != largeFilter {
		t.Errorf("got the offline filters %+v, want %s of the member large", got, largeFilter)
	}
	observe("large", "numbers", client.ConsumerGroup("sorters"), client.ObserverID("large"), client.Filter(largeFilter))
	w.expectCalls(`large {"n":99}`)

	// The mesh reports that the lost worker has left only if it has kept the state that it had announced.
	_, err := c.Observe(ctx, wire.TopicWorkersChanged, func(_ context.Context, d *client.Delivery) error {
		var e wire.WorkersEvent
		err := json.Unmarshal(d.Data, &e)
		if strings.HasSuffix(e.Worker.Name, level7.LostWorker) {
			w.app.Calls <- "the lost worker has " + e.Change
		}
		return err
	}, client.ConsumerGroup("watchers"))
	must(t, err)
	w.expectCalls("the lost worker has joined", "the lost worker has left")
	must(t, c.Close(ctx))
	w.do("observer rm --yes", workerWatchers)
}

// checkVersions restarts a worker of the old version. Only the stored ages of the versions keep it from reverting the new one.
func (w *level7Work) checkVersions() {
	old := newSavedWorker(w.t, level7.NewOld(w.url, w.key("worker")).Base)
	old.serve()
	harness.Await(w.t, "the old version's schedules are applied", func() bool { return w.schedules()["seven.dropped"].EndedAt.IsZero() })
	w.expectOptions("seven.sort", map[string]string{"group_field": "region"})
	w.expectEqual("the changed schedule", w.schedules()["seven.changed"].Cron, level7.Daily(w.Ticks.Past))
	old.drain()
}

func (w *level7Work) finishDueWork() {
	t := w.t
	w.connect()
	salted := w.saltedRuns(2)
	w.serve()
	first := slices.IndexFunc(salted, func(id string) bool {
		s, err := w.app.Execution(id).Status(t.Context())
		must(t, err)
		return s.StartedAt.Before(w.Ticks.Next)
	})
	w.expectCalls(
		"note retried, attempt 2, tenant=acme", "ending 1 of retried is succeeded, tenant=acme",
		"note holder, attempt 2", "note successor, attempt 1",
		"note tick, attempt 1, tenant=cron", "ending 1 of job's tick is succeeded, tenant=cron",
		scheduledID("seven-run", w.Ticks.Next)+": count 7, tenant=cron", "ending 1 of run's tick is succeeded, tenant=cron",
		salted[1-first]+": count 8",
	)
	if id := salted[1-first]; strings.HasSuffix(id, "Z") {
		t.Errorf("got the run %s, want the schedule to keep its unpredictable ids", id)
	}
	harness.Await(t, "the stuck schedule has published a tick", func() bool { return !w.schedules()["stuck"].LastRun.IsZero() })
	w.expectEqual("the tick of the stuck schedule", w.schedules()["stuck"].LastRun.UTC(), w.Ticks.Past)
	w.do("queue rm missing --purge --yes")
	if got := w.refusal("admin", "schedule trigger feed"); !strings.Contains(got, "EXECUTION_CLOSED") {
		t.Errorf("trigger for a pruned run: got %q, want EXECUTION_CLOSED", got)
	}
	for _, id := range []string{"chat", "either", "decided", "peeking", "peeked", "late"} {
		if got, err := w.app.Execution(id).Wait(t.Context()); got.State != protocol.ExecutionSucceeded {
			t.Errorf("run %s: got the state %q (error: %v), want succeeded", id, got.State, err)
		}
	}
}
