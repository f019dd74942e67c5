//go:build integration

package relay_test

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// upload is the input of the stage shop.split.
type upload struct {
	Name string `json:"name"`
}

// Each SDK starts the run "rolled-back" in a transaction that it rolls back. In a second transaction, it starts a run with
// its own name as the input, the final stage shop.report and the on_end job shop.finished. It prints the id of that run.
func TestSDKs_StartOnlyOnCommit(t *testing.T) {
	s, shop, ends := newSite(t), app.New("shop"), make(chan app.RunEnd, 10)
	split, report := app.NewResultStage[upload, string](shop, "split"), app.NewJoinStage[struct{}, string, string](shop, "report")
	finished := app.NewJob[app.RunEnd](shop, "finished")
	split.Work(func(_ context.Context, u upload) (string, error) { return u.Name, nil })
	report.Work(func(ctx context.Context, _ struct{}, names app.Results[string]) (string, error) {
		var all strings.Builder
		for name := range names.All(ctx) {
			all.WriteString(name)
		}
		return all.String(), nil
	})
	finished.Work(func(_ context.Context, end app.RunEnd) error { ends <- end; return nil })

	languages := map[string]string{ // by execution id
		s.startInGo(split, report, finished):                                                              "go",
		output(t, harness.PythonSDKWith(t, pythonDrivers, "testdata/start.py", s.url)):                    "python",
		output(t, exec.Command("node", harness.TypeScript(t, "testdata/start.ts", pgPackages...), s.url)): "typescript",
	}
	s.startRelay().AwaitOutput(regexp.MustCompile("retrying.*NOT_FOUND")) // no worker has defined the job's queue
	s.serve(shop)
	for range len(languages) {
		end := harness.Receive(t, "an on_end job", ends)
		if got, err := report.Execution(end.ID).Result(t.Context()); err != nil || got != languages[end.ID] {
			t.Errorf("%+v: got the result %q and %v, want %q", end, got, err, languages[end.ID])
		}
		delete(languages, end.ID)
	}
	s.awaitRows()
	if _, err := shop.Execution("rolled-back").Status(t.Context()); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("got %v for the start that was rolled back, want NOT_FOUND", err)
	}
}

func (s *site) startInGo(split *app.ResultStage[upload, string], report *app.JoinStage[struct{}, string, string], finished app.EndJob) (id string) {
	s.t.Helper()
	ctx, errRollback := s.t.Context(), errors.New("roll back")
	if err := pgx.BeginFunc(ctx, s.db, func(tx pgx.Tx) error {
		_, err := split.StartTx(ctx, app.Tx(tx.Exec), upload{}, app.ExecutionID("rolled-back"))
		return errors.Join(err, errRollback)
	}); err.Error() != errRollback.Error() {
		s.t.Fatal(err)
	}
	if err := pgx.BeginFunc(ctx, s.db, func(tx pgx.Tx) error {
		run, err := report.StartAfterTx(ctx, app.Tx(tx.Exec), struct{}{}, []app.Input{split.Input(upload{Name: "go"})}, app.OnEnd(finished))
		if err == nil {
			id = run.ID
		}
		return err
	}); err != nil {
		s.t.Fatal(err)
	}
	return id
}

// serve runs the worker of an application until the test ends.
func (s *site) serve(a *app.App) {
	a.Address = s.mesh.URL
	stopped := make(chan error)
	go func() { stopped <- a.Run(s.t.Context()) }()
	s.t.Cleanup(func() {
		if err := errors.Join(<-stopped, a.Close(context.WithoutCancel(s.t.Context()))); err != nil {
			s.t.Error(err)
		}
	})
}

func TestStartRow_IsRefusedUnlessValidAndEqual(t *testing.T) {
	s := newSite(t)
	const request = `{"input": [{"route": "r"}]}`
	s.insert("/start/e", request, request, "{}", "null", "")
	s.insert("/start/invalid name", request)
	s.insert("/start/other", `{"deadline_ms": -1}`)
	s.startRelay()
	s.awaitRows("{} CONFLICT", "null INVALID_ARGS", " INVALID_ARGS", request+" INVALID_NAME", `{"deadline_ms": -1} INVALID_ARGS`)
	if got, err := s.mesh.Connect().ExecutionStatus(t.Context(), "e"); err != nil || got.Published != 1 {
		t.Errorf("got %+v and %v, want a run with one message", got, err)
	}
	for column, value := range map[string]string{"message_group": "g", "headers": `{"a": "b"}`, "function": "f"} {
		insert := "INSERT INTO waybill_outbox (destination, " + column + ") VALUES ($1, '" + value + "')"
		if _, err := s.db.Exec(t.Context(), insert, client.OutboxStartPrefix+"e"); err == nil {
			t.Errorf("got no error for a start with the column %s, want a violated constraint", column)
		}
	}
}
