//go:build integration

package security_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

type phrase struct {
	Text string `json:"text"`
}

func newProgram(t *testing.T, m *secured.Mesh, name string, u secured.User) *app.App {
	a := app.New(name)
	a.Address, a.Auth = m.NATS(), &u.Auth
	t.Cleanup(func() { check(t, a.Close(context.Background())) })
	return a
}

// runProgram returns once the program's worker is registered.
func runProgram(t *testing.T, a *app.App) (stop func()) {
	ctx, cancel := context.WithCancel(meshtest.Context(t))
	ready, stopped := make(chan struct{}), make(chan error, 1)
	go func() { stopped <- a.Run(ctx, app.WithoutSignals(), app.OnReady(func() { close(ready) })) }()
	select {
	case <-ready:
	case err := <-stopped:
		t.Fatal(err)
	}
	return func() {
		cancel()
		check(t, <-stopped)
	}
}

// runPipeline runs a fan-out, a final stage and an on_end job with a user that has only the application.
func runPipeline(t *testing.T, m *secured.Mesh, name string, u secured.User) (id string) {
	ctx, a, ended := meshtest.Context(t), newProgram(t, m, name, u), make(chan app.RunEnd, 1)
	split, count := app.NewStage[phrase](a, "split"), app.NewResultStage[phrase, int](a, "count")
	sum, report := app.NewJoinStage[struct{}, int, int](a, "sum"), app.NewJob[app.RunEnd](a, "report")
	split.Work(func(ctx context.Context, p phrase) error {
		for word := range strings.FieldsSeq(p.Text) {
			if err := count.Emit(ctx, phrase{word}); err != nil {
				return err
			}
		}
		return nil
	})
	count.Work(func(_ context.Context, p phrase) (int, error) { return len(p.Text), nil })
	sum.Work(func(ctx context.Context, _ struct{}, results app.Results[int]) (total int, _ error) {
		for n, err := range results.All(ctx) {
			if err != nil {
				return 0, err
			}
			total += n
		}
		return total, nil
	})
	report.Work(func(_ context.Context, end app.RunEnd) error {
		ended <- end
		return nil
	})
	defer runProgram(t, a)()
	run, err := sum.StartAfter(ctx, struct{}{}, []app.Input{split.Input(phrase{"a bb ccc"})}, app.OnEnd(report))
	check(t, err)
	if end := receive(t, ended); end.Outcome != protocol.ExecutionSucceeded {
		t.Errorf("%s: got %+v, want success", name, end)
	}
	if total, err := run.Result(ctx); total != 6 || err != nil {
		t.Errorf("%s: got %d and %v, want 6", name, total, err)
	}
	return run.ID
}

func TestTeams_KeepTheirRunsAcrossRestart(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	m := secured.Start(t, func(o *up.Options) { o.Data = data })
	users, runs := map[string]secured.User{}, map[string]string{}
	for user, name := range map[string]string{"shop": "shop", "shop-admin": "shop-admin", "long": longApplication} {
		users[name] = m.AddUser(t, user, wire.RoleWorker, applications(name))
	}
	for name, u := range users {
		runs[name] = runPipeline(t, m, name, u)
	}
	check(t, m.Stop(meshtest.Context(t)))
	o, err := setup.Read(m.Dir)
	check(t, err)
	o.Data = data
	m.Mesh, err = up.Start(meshtest.Context(t), o)
	check(t, err)
	for name, u := range users {
		c := connectSDK(t, m, u)
		for owner, id := range runs {
			s, err := c.ExecutionStatus(meshtest.Context(t), id)
			if owner == name && (err != nil || s.Application != name) || owner != name && protocol.CodeOf(err) != protocol.CodeForbidden {
				t.Errorf("%s read the run of %s: got %+v and %v, want access only for the owner", name, owner, s, err)
			}
		}
		check(t, c.Close(meshtest.Context(t)))
	}
}

func TestTeams_StageRateDoesNotDependOnDeploymentOrder(t *testing.T) {
	t.Parallel()
	ctx, m := meshtest.Context(t), secured.Start(t)
	for _, user := range []string{"north", "south", "east", "west"} {
		stage := app.NewStage[struct{}](newProgram(t, m, "shop", m.AddUser(t, user, wire.RoleProducer, applications("shop"))), "call", client.RateLimit("1000/1s"))
		for range 30 {
			check(t, errorOf(stage.Enqueue(ctx, "shop-"+user, struct{}{})))
		}
	}
	worker, starts := newProgram(t, m, "shop", m.AddUser(t, "worker", wire.RoleWorker, applications("shop"))), make(chan time.Time, 120)
	app.NewStage[struct{}](worker, "call", client.RateLimit("5/1s")).Work(func(context.Context, struct{}) error {
		starts <- time.Now()
		return nil
	})
	defer runProgram(t, worker)()
	tenant := newProgram(t, m, "shop", m.AddUser(t, "tenant", wire.RoleWorker, wire.Restrictions{Executions: []string{"shop-*"}}))
	app.NewStage[struct{}](tenant, "call").Work(func(context.Context, struct{}) error { return nil })
	if err := tenant.Run(ctx, app.WithoutSignals()); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("the tenant's worker: got %v, want FORBIDDEN", err)
	}
	count, first := 1, receive(t, starts)
	for receive(t, starts).Sub(first) < 4*time.Second {
		count++
	}
	if count > 25 {
		t.Errorf("got %d starts in 4 s, want about 20", count)
	}
}
