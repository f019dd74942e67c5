package security_test

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestApplication_ManagesItselfWithRestrictedUsers(t *testing.T) {
	t.Parallel()
	m, own := secured.Start(t), wire.Restrictions{Applications: []string{"shop"}}
	ctx, stop := context.WithCancel(meshtest.Context(t))
	newApp := func(name string, user secured.User) *app.App {
		a := app.New(name)
		a.Address, a.Auth = m.NATS(), &user.Auth
		t.Cleanup(func() { a.Close(context.Background()) })
		return a
	}
	type page struct {
		URL string `json:"url"`
	}
	worker, operator := newApp("shop", m.AddUser(t, "shop-worker", wire.RoleWorker, own)), m.AddUser(t, "shop-ops", wire.RoleOperator, own)
	fetch, report := app.NewStage[page](worker, "fetch", client.OnceField("url")), app.NewStage[page](worker, "report")
	ended, index := app.NewJob[app.RunEnd](worker, "ended"), app.NewJob[page](worker, "index")
	ends := make(chan app.RunEnd, 100)
	fetch.Work(func(context.Context, page) error { return nil })
	report.Work(func(context.Context, page) error { return nil })
	index.Work(func(context.Context, page) error { return client.Reject(context.Canceled) })
	ended.Work(func(_ context.Context, end app.RunEnd) error { ends <- end; return nil })
	everySecond := app.Cron{Expression: "* * * * * *", SkipIfPending: true}
	report.ScheduleAfter(everySecond, page{}, fetch.Input(page{URL: "a"}), app.OnEnd(ended))
	index.Schedule(everySecond, page{})
	stopped := make(chan error, 1)
	go func() { stopped <- worker.Run(ctx, app.WithoutSignals()) }()
	var end app.RunEnd
	select {
	case end = <-ends:
	case err := <-stopped:
		t.Fatalf("got %v from the worker, want the end of a scheduled run", err)
	}
	defer func() { stop(); check(t, <-stopped) }()

	shop, listed := newApp("shop", operator), 0
	for run, err := range shop.Executions(ctx, client.ExecutionFilter{Prefix: end.ID}) {
		listed++
		if err != nil || run.State != protocol.ExecutionSucceeded || run.User != "shop-worker" || run.Execution[:11] != "shop-fetch-" {
			t.Errorf("got %+v and %v, want a run shop-fetch-TIME of shop-worker that has succeeded", run, err)
		}
	}
	queue := app.NewJob[page](shop, "index").Queue()
	meshtest.Eventually(t, "a dead letter of the scheduled job", func() bool {
		counts, err := queue.Counts(ctx)
		check(t, err)
		return counts.Dead > 0
	})
	for _, err := range shop.DeadLetters(ctx, client.DeadLetterFilter{}) {
		check(t, err)
		listed++
		break
	}
	if listed != 2 {
		t.Errorf("got %d listed items, want a run and a dead letter", listed)
	}
	check(t, queue.Pause(ctx))
	check(t, errorOf(queue.Purge(ctx, client.PurgeOptions{Delayed: true})))
	check(t, queue.Resume(ctx))
	check(t, errorOf(app.NewStage[page](shop, "fetch").Counts(ctx)))

	for who, foreign := range map[string]app.QueueControl{"worker": index.Queue(), "other operator": app.NewJob[page](newApp("billing", operator), "index").Queue()} {
		for _, err := range []error{errorOf(foreign.Counts(ctx)), foreign.Pause(ctx), errorOf(foreign.Purge(ctx, client.PurgeOptions{}))} {
			if protocol.CodeOf(err) != protocol.CodeForbidden {
				t.Errorf("%s: got %v, want FORBIDDEN", who, err)
			}
		}
	}
}
