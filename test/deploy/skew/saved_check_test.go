//go:build integration

package skew_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/deploy/skew/backlog"
	"github.com/waybill-mq/waybill/test/harness"
)

var save = flag.Bool("save", false, "add the saved data of the baseline's format level, unless it exists")

// The mesh's clock starts ten minutes after the data was saved, so the result does not depend on today's date.
func TestSavedData_FinishesItsWorkExactly(t *testing.T) { //nolint:tparallel // the other tests of this package need both cores
	if *save {
		saveBaseline(t)
	}
	build := harness.WithSettableClock(t)
	for _, level := range savedLevels() {
		for name, c := range map[string]struct {
			restore     string // the flags, or "" to open the data directory
			isFinalized bool
		}{
			"directory":                  {"", false},
			"directory finalized":        {"", true},
			"backup":                     {"--data=data", false},
			"backup resharded finalized": {"--data=data --shards=3 --resume", true},
		} {
			if level == format.Newest && c.isFinalized && c.restore == "" {
				continue // finalizing changes nothing
			}
			t.Run(fmt.Sprintf("level %d/%s", level, name), func(t *testing.T) {
				t.Parallel()
				w := openSavedWork(t, build, level, c.restore)
				if c.isFinalized {
					w.finalize()
				}
				w.checkUsers()
				w.checkKeptState()
				w.serve()
				w.finishReadyWork()
				w.finishStoppedWork()
				w.finishSubscriptions()
				for _, later := range w.later {
					later.finishPresentWork()
				}
				w.finishDueWork()
				w.checkResults()
				for _, later := range w.later {
					later.finishDueWork()
				}
				w.checkNothingIsLeft()
				w.finalize()
			})
		}
	}
}

// savedWork is a mesh with the saved data of one level, and the application that finishes its work.
type savedWork struct {
	*savedMesh
	*savedWorker
	manifest

	app   *backlog.App
	later []laterWork // of each level above format.Oldest that the data has
}

// laterWork checks the state that one level above format.Oldest has added, and finishes its work.
type laterWork interface {
	// finishPresentWork runs before any delay or tick is due. It leaves no client connected.
	finishPresentWork()
	// finishDueWork runs after a restart, when all of them are due. Its worker keeps running until drain.
	finishDueWork()
	drain()
}

func openSavedWork(t *testing.T, b *harness.Build, level format.Level, restoreFlags string) *savedWork {
	t.Helper()
	w := &savedWork{savedMesh: newSavedMesh(t, b, unpack(t, archiveOf(level)))}
	text, err := os.ReadFile(filepath.Join(w.dir, manifestFile))
	must(t, err)
	must(t, json.Unmarshal(text, &w.manifest))
	if level >= 7 {
		w.later = append(w.later, &level7Work{savedMesh: w.savedMesh, level7Manifest: w.Level7})
	}
	w.clock.Set(time.Until(w.SavedAt.Add(10 * time.Minute)))
	if restoreFlags != "" {
		must(t, os.RemoveAll(filepath.Join(w.dir, "data")))
		w.do("restore "+restoreFlags, backupFile)
	}
	w.open()
	if restoreFlags != "" && !strings.Contains(restoreFlags, "--resume") {
		w.resume()
	}
	if got := w.level(); got != level {
		t.Fatalf("got format level %d, want %d", got, level)
	}
	return w
}

// resume checks that the restored mesh is paused and can be inspected, and then resumes it.
func (w *savedWork) resume() {
	for command, want := range map[string]string{"execution show joining": "running", "dlq ls --json": "the handler is broken", "mesh reconcile": ""} {
		if got := w.do(command); !strings.Contains(got, want) {
			w.t.Errorf("%s: got %s, want %q", command, got, want)
		}
	}
	if got := w.do("mesh resume"); !strings.Contains(got, "resumed the mesh") {
		w.t.Errorf("got %q, want the mesh to have been paused", got)
	}
}

// open starts the mesh, and creates an application for it.
func (w *savedWork) open() {
	w.start("--webhook-allow=127.0.0.1") // which denies the webhook's saved URL
	w.app = backlog.New(w.url, w.key("worker"))
	w.savedWorker = newSavedWorker(w.t, w.app.Base)
}

func (w *savedWork) finalize() {
	w.do("mesh upgrade finalize")
	if got := w.level(); got != format.Newest {
		w.t.Fatalf("got format level %d after finalizing, want %d", got, format.Newest)
	}
}

func (w *savedWork) checkUsers() {
	for _, user := range []string{"restricted", "removed"} {
		if got := w.refusal(user, "pub queue open/saved.square {}"); !strings.Contains(got, "FORBIDDEN") {
			w.t.Errorf("publish of the user %s: got %q, want FORBIDDEN", user, got)
		}
	}
}

// checkKeptState checks the state that delivers no message. It runs before any worker starts.
func (w *savedWork) checkKeptState() {
	t, ctx := w.t, w.t.Context()
	if got, err := w.app.Echo.Handle(w.FinishedJob).Result(ctx); got != "DONE" {
		t.Errorf("got the job's result %q (error: %v), want DONE", got, err)
	}
	if got, err := w.app.Echo.Enqueue(ctx, backlog.Text{Text: "duplicate"}, client.UniqueKey("key")); err != nil || !got.Duplicate {
		t.Errorf("enqueue with the held unique key: got %+v, %v, want a duplicate", got, err)
	}
	if got, err := w.app.Square.Enqueue(ctx, "open", backlog.Number{N: 1}, client.OnceKey("key-1")); err != nil || !got.Duplicate {
		t.Errorf("enqueue with a used once key: got %+v, %v, want a duplicate", got, err)
	}
	input := w.app.Split.Input(backlog.Numbers{Ready: []int{1, 2}})
	_, err := w.app.Sum.StartAfter(ctx, struct{}{}, []app.Input{input}, app.ExecutionID("succeeded"), app.OnEnd(w.app.Ended)) // starts nothing
	must(t, err)
	w.expectStates(map[string]protocol.ExecutionState{
		"open": "open", "ready": "running", "joining": "running", "waiting": "running", "second-wait": "running",
		"failed": "failed", "skippable": "failed", "succeeded": "succeeded", "approved": "succeeded", "cancelled": "cancelled",
	})
	for command, want := range map[string]string{"config show": "concurrency: 7", "mesh audit --json": "user.remove", "dlq ls --json": "the handler is broken"} {
		if got := w.do(command); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %q", command, got, want)
		}
	}
}

func (w *savedWork) expectStates(want map[string]protocol.ExecutionState) {
	w.t.Helper()
	for id, state := range want {
		if got, err := w.app.Execution(id).Status(w.t.Context()); got.State != state {
			w.t.Errorf("run %s: got the state %q (error: %v), want %s", id, got.State, err, state)
		}
	}
}

// finishReadyWork expects the work that needs only a worker.
func (w *savedWork) finishReadyWork() {
	w.expectCalls(
		"echo ready, attempt 1 with header", "echo unique, attempt 1", "post a [2]", "post a [2 3]", "post a [2 3 4]",
		"succeeded: ending 1 is succeeded", "failed: ending 1 is failed", "open: square 2",
		"ready: split", "ready: square 1", "ready: square 2", "ready: square 3", "ready: sum 14 skipped 0", "ready: sum 14 skipped 0", "ready: ending 1 is succeeded",
		"signal-taken: decide 6 signals 1", "signal-taken: sum 6 skipped 0",
		"signal-early: ask", "signal-early: decide 8 signals 1", "signal-early: sum 8 skipped 0",
		"timed-out: decide 0 signals 0", "timed-out: sum 0 skipped 0",
	)
}

// finishStoppedWork resumes the work that waits for a signal, a close or an operator.
func (w *savedWork) finishStoppedWork() {
	t, ctx := w.t, w.t.Context()
	must(t, w.app.Execution("waiting").Signal(ctx, "approval", 5))
	must(t, w.app.Execution("second-wait").Signal(ctx, "payment", 10))
	w.expectCalls("waiting: decide 5 signals 1", "waiting: sum 5 skipped 0", "second-wait: decide 10 signals 1", "second-wait: sum 11 skipped 0")

	_, err := w.app.Square.Enqueue(ctx, "open", backlog.Number{N: 3})
	must(t, err)
	_, err = w.app.Sum.CloseAfter(ctx, "open", struct{}{})
	must(t, err)
	w.expectCalls("open: square 3", "open: sum 14 skipped 0")

	w.do("execution skip skippable --all")
	w.expectCalls("skippable: sum 4 skipped 1", "skippable: sum 4 skipped 1")
	for _, queue := range []string{"saved.echo", "saved.post", "failed/saved.square"} {
		w.do("dlq redrive", queue)
	}
	w.expectCalls(
		"echo dead, attempt 1", "post b [-1]", "post b [-1 2]",
		"failed: square -3", "failed: sum 13 skipped 0", "failed: sum 13 skipped 0", "failed: ending 2 is succeeded",
	)
}

// finishSubscriptions consumes the backlogs of the topic's subscribers and of the webhook.
func (w *savedWork) finishSubscriptions() {
	t, ctx := w.t, w.t.Context()
	want := map[string]wire.ObserverState{offlineObserver: wire.ObserverRetained, offlineGroup: wire.ObserverRetained, orphan: wire.ObserverOrphan}
	if got := w.observerStates(); !maps.Equal(got, want) {
		t.Errorf("got the observers %v, want %v", got, want)
	}
	w.do("pub topic orders event-3")
	// The ids are reserved for the name of the worker that has saved the data.
	var billing wire.ObserverInfo
	w.read("observer show "+offlineObserver, &billing)
	c := harness.Connect(t, w.url, client.Auth(natsauth.Options{NKey: w.key("worker")}), client.Name(strings.TrimPrefix(billing.Owner.WorkerName, "worker/")))
	for name, identity := range map[string]client.WorkOption{
		"billing": client.ObserverID("billing"), "mailers": client.ConsumerGroup("mailers"), "audit": client.ObserverID("audit"),
	} {
		_, err := c.Observe(ctx, "orders", func(_ context.Context, d *client.Delivery) error {
			w.app.Calls <- name + " " + string(d.Data)
			return nil
		}, identity)
		must(t, err)
	}
	w.expectCalls("billing event-1", "billing event-2", "billing event-3", "mailers event-1", "mailers event-2", "mailers event-3", "audit event-1")

	verifier, err := standardwebhooks.NewWebhook(webhookSecret)
	must(t, err)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.app.Calls <- fmt.Sprintf("webhook %s, signature error %v", body, verifier.VerifyIgnoringTimestamp(body, r.Header))
	}))
	t.Cleanup(receiver.Close)
	w.do("webhook add --replace --queue hooks/invoice invoices", receiver.URL)
	w.do("queue resume hooks/invoice")
	w.expectCalls(`webhook {"invoice":1}, signature error <nil>`)
}

// finishDueWork restarts the mesh at a time that is past every delay, timeout, deadline and tick.
func (w *savedWork) finishDueWork() {
	w.drain()
	terminate(w.t, w.process)
	w.clock.Set(time.Until(w.SavedAt.Add(2 * backlog.Later)))
	w.open()
	w.serve()
	w.expectCalls(
		"echo delayed, attempt 1", "echo retried, attempt 2", "echo tick, attempt 1", w.scheduledRun()+": square 9",
		"joining: square 4", "joining: sum 29 skipped 0", "joining: sum 29 skipped 0",
		"timeout-later: decide 0 signals 0", "timeout-later: sum 0 skipped 0", "overdue-later: ending 1 is cancelled",
	)
}

func (w *savedWork) scheduledRun() string { return scheduledID("saved-run", w.Tick) }

func (w *savedWork) checkResults() {
	for id, want := range map[string]int{
		"succeeded": 5, "approved": 7, "ready": 14, "open": 14, "joining": 29, "failed": 13, "skippable": 4, w.scheduledRun(): 81,
		"waiting": 5, "second-wait": 11, "signal-taken": 6, "signal-early": 8, "timed-out": 0, "timeout-later": 0,
	} {
		if got, err := w.app.Sum.Execution(id).Result(w.t.Context()); err != nil || got != want {
			w.t.Errorf("run %s: got the result %d (error: %v), want %d", id, got, err, want)
		}
	}
	w.expectStates(map[string]protocol.ExecutionState{"overdue-later": "cancelled", "cancelled": "cancelled"})
}

// checkNothingIsLeft requires that no message remains to be delivered, and that no handler was called once too often.
func (w *savedWork) checkNothingIsLeft() {
	harness.Await(w.t, "all queues are empty", func() bool {
		var queues []wire.QueueInfo
		w.read("queue ls", &queues)
		return !slices.ContainsFunc(queues, func(q wire.QueueInfo) bool {
			return q.Ready+q.InFlight+q.Delayed+q.InHandover > 0 || q.Dead > 0 && q.Execution != "skippable"
		})
	})
	w.drain()
	for _, later := range w.later {
		later.drain()
	}
	w.do("mesh reconcile")
}
