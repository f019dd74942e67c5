package app_test

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/waybilltest"
	"github.com/waybill-mq/waybill/test/harness"
)

// runCommand returns the output of a CLI command, whether or not it succeeds.
func runCommand(t *testing.T, mesh *waybilltest.Mesh, args ...string) string {
	t.Helper()
	output, _ := exec.CommandContext(testContext(t), harness.Binary(t), append([]string{"--nats", mesh.NATS}, args...)...).CombinedOutput()
	return string(output)
}

// deploy starts a worker, and returns a function that stops it.
func deploy(t *testing.T, a *app.App, opts ...app.RunOption) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ready, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		if err := a.Run(ctx, append(opts, app.WithoutSignals(), app.OnReady(func() { close(ready) }))...); err != nil {
			t.Error(err)
		}
	}()
	stop = func() { cancel(); <-stopped }
	t.Cleanup(stop)
	select {
	case <-ready:
	case <-stopped:
		t.FailNow()
	}
	return stop
}

func collect[T any](items iter.Seq2[T, error]) (all []T) {
	for item, err := range items {
		all = append(all, must(item, err))
	}
	return all
}

func ignoreOrder(context.Context, order) error { return nil }

func TestSchedule_DeploymentNeitherLosesNorRepeatsTicks(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	type tick struct {
		at      time.Time
		version int
	}
	ticks := make(chan tick, 1000)
	newVersion := func(version int, cron string) *app.App {
		shop := newApp(t, mesh)
		clean := app.NewJob[order](shop, "clean", client.QueueConcurrency(1))
		clean.Work(func(ctx context.Context, o order) error {
			ticks <- tick{must(time.Parse(time.RFC3339, app.Delivery(ctx).Header(wire.HeaderScheduleTick))), o.ID}
			return nil
		})
		app.NewJob[order](shop, "other").Work(ignoreOrder)
		if cron != "" {
			clean.Schedule(app.Cron{Expression: cron, TimeZone: "Europe/Berlin"}, order{ID: version})
		}
		return shop
	}
	var last time.Time
	await := func(version int) {
		t.Helper()
		for got := (tick{}); got.version != version; last = got.at {
			select {
			case got = <-ticks:
			case <-ctx.Done():
				t.Fatalf("got no tick of version %d", version)
			}
			if !last.IsZero() && got.at.Sub(last) != time.Second {
				t.Fatalf("got the tick %v after %v, want one second between them", got.at, last)
			}
		}
	}

	stopFirst := deploy(t, newVersion(1, "* * * * * *"))
	await(1)
	stopSecond := deploy(t, newVersion(2, "0-59 * * * * *"), app.Only("other"))
	await(2)
	stopFirst()
	stopFirst = deploy(t, newVersion(1, "* * * * * *"))
	wantText(t, runCommand(t, mesh, "schedule", "ls"), "shop.clean", "0-59 * * * * *", "Europe/Berlin", "/jobs/shop.clean")
	wantText(t, runCommand(t, mesh, "schedule", "rm", "shop.clean"), "CONFLICT", "declares it")
	stopSecond()
	await(1)

	deploy(t, newVersion(3, ""))
	wantText(t, runCommand(t, mesh, "schedule", "ls"), "shop.clean")
	stopFirst()
	wantText(t, runCommand(t, mesh, "schedule", "ls"), "no schedules")
	wantText(t, newVersion(4, "61 * * * *").Run(ctx, app.WithoutSignals()), "INVALID_ARGS", `schedule "clean"`, "invalid cron expression")
}

func TestQueue_CountsPausesPurgesAndListsDeadLetters(t *testing.T) {
	t.Parallel()
	mesh, ok := startMesh(t), succeeds(t)
	shop, ctx := newApp(t, mesh), testContext(t)
	index := app.NewJob[order](shop, "index")
	index.Work(func(context.Context, order) error { return client.Reject(errors.New("no such document")) })
	queue := index.Queue()
	wantCounts := func(want client.QueueCounts) {
		t.Helper()
		meshtest.Eventually(t, "the counts "+string(must(json.Marshal(want))), func() bool { return must(queue.Counts(ctx)) == want })
	}
	wantCounts(client.QueueCounts{})
	ok(nil, queue.Pause(ctx)) // before the queue exists
	deploy(t, shop)
	ok(index.Enqueue(ctx, order{ID: 1}))
	ok(index.Enqueue(ctx, order{ID: 2}, client.Delay(time.Hour)))
	wantCounts(client.QueueCounts{Ready: 1, Delayed: 1, Paused: true})
	if got := must(queue.Purge(ctx, client.PurgeOptions{Delayed: true})); got != 2 {
		t.Errorf("got %d purged jobs, want 2", got)
	}

	const count = 250 // more than a page
	messages := make([]client.Message, count)
	for i := range messages {
		messages[i] = must(index.Message(ctx, order{ID: 7}))
	}
	ok(must(shop.Client(ctx)).PublishMany(ctx, messages))
	ok(nil, queue.Resume(ctx))
	wantCounts(client.QueueCounts{Dead: count})
	letters := collect(shop.DeadLetters(ctx, client.DeadLetterFilter{Queue: queue.FullName(), Error: "NO SUCH"}))
	if len(letters) != count || string(letters[0].Payload) != `{"id":7}` {
		t.Errorf("got %d dead letters, want %d with their payloads", len(letters), count)
	}
	if got := collect(shop.DeadLetters(ctx, client.DeadLetterFilter{Error: "timeout"})); len(got) > 0 {
		t.Errorf("got %d dead letters with another error, want none", len(got))
	}
}

func TestExecutions_ListsOwnRunsOfAllShardsNewestFirst(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	shop, other := newApp(t, mesh), app.New("billing")
	mesh.Attach(other)
	must(app.NewStage[order](other, "parse").Start(ctx, order{}))
	parse := app.NewStage[order](shop, "parse")
	want := make([]string, 210) // more than a page
	for i := range want {
		want[i] = must(parse.Start(ctx, order{})).ID
	}
	succeeds(t)(nil, shop.Execution(want[0]).Cancel(ctx))
	runs := collect(shop.Executions(ctx, client.ExecutionFilter{}))
	var got []string
	for _, run := range runs {
		got = append(got, run.Execution)
	}
	isNewestFirst := slices.IsSortedFunc(runs, func(a, b client.ExecutionStatus) int { return b.StartedAt.Compare(a.StartedAt) })
	slices.Sort(got)
	if !isNewestFirst || !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Errorf("got %d runs (newest first: %t), want the %d of shop, newest first", len(got), isNewestFirst, len(want))
	}
	if cancelled := collect(shop.Executions(ctx, client.ExecutionFilter{State: protocol.ExecutionCancelled})); len(cancelled) != 1 || cancelled[0].Execution != want[0] {
		t.Errorf("got the cancelled runs %+v, want %s", cancelled, want[0])
	}
	if all, one := must(parse.Counts(ctx)), must(parse.QueueIn(want[1]).Counts(ctx)); all.Ready != int64(len(want)-1) || one.Ready != 1 {
		t.Errorf("got %+v in all runs and %+v in one, want %d and 1 ready messages", all, one, len(want)-1)
	}
}

func TestStage_CannotBeRemovedWhileRunsHoldMessagesForIt(t *testing.T) {
	t.Parallel()
	mesh, ctx, ok := startMesh(t), testContext(t), succeeds(t)
	first, second := newApp(t, mesh), newApp(t, mesh)
	ask, answer := app.NewStage[order](first, "ask"), app.NewStage[order](first, "answer")
	ask.Work(func(ctx context.Context, o order) error { return answer.EmitOn(ctx, client.Signal{Name: "reply"}, o) })
	answer.Work(ignoreOrder)
	app.NewStage[order](second, "ask").Work(ignoreOrder)
	stopFirst := deploy(t, first)
	ok(ask.Start(ctx, order{}, app.ExecutionID("started")))
	ok(ask.Enqueue(ctx, "closed", order{}))
	ok(answer.CloseAfter(ctx, "closed", order{})) // its final stage is a third held message
	meshtest.Eventually(t, "three held messages", func() bool { return must(answer.Counts(ctx)) == client.QueueCounts{Held: 3} })

	log := recordLog(second)
	deploy(t, second)
	wantText(t, log.await(t, "lacks the stage"), "shop.answer", "(3)")
	stopFirst()
	meshtest.Eventually(t, "the report of the dropped stage", func() bool {
		return strings.Contains(runCommand(t, mesh, "mesh", "ready"), "no worker declares the stage shop.answer, but runs hold messages for it (3)")
	})
	wantText(t, runCommand(t, mesh, "queue", "rm", "*/shop.answer"), "CONFLICT", "runs hold messages for it (3)")

	ok(nil, errors.Join(first.Execution("started").Cancel(ctx), first.Execution("closed").Cancel(ctx)))
	wantText(t, runCommand(t, mesh, "queue", "rm", "*/shop.answer"), "removed the declaration")
}
