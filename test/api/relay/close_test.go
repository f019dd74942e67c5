//go:build integration

package relay_test

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

var inserted = regexp.MustCompile("inserted")

// counter is the application "count", whose final stage returns the number of a run's items.
type counter struct {
	*app.App
	item  *app.ResultStage[struct{}, int]
	total *app.JoinStage[struct{}, int, int]
}

func (s *site) serveCounter() counter {
	a := app.New("count")
	c := counter{a, app.NewResultStage[struct{}, int](a, "item"), app.NewJoinStage[struct{}, int, int](a, "total")}
	c.item.Work(func(context.Context, struct{}) (int, error) { return 1, nil })
	c.total.Work(func(_ context.Context, _ struct{}, items app.Results[int]) (int, error) { return items.Count, nil })
	s.serve(a)
	return c
}

// Each SDK enqueues one item and inserts 99. Its direct close must be refused, and so it inserts the close. While no relay
// runs, the results of that run and of an inserted start must time out. It then waits for both.
func TestSDKs_CloseFollowsOutboxRows(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	c := s.serveCounter()
	programs := []*harness.Process{
		harness.Program(t, "python", harness.PythonSDKWith(t, pythonDrivers, "testdata/close.py", s.url, s.mesh.URL)),
		harness.Program(t, "typescript", exec.Command("node", harness.TypeScript(t, "testdata/close.ts", pgPackages...), s.url, s.mesh.URL)),
	}
	var closed, started *app.Execution[int]
	if err := pgx.BeginFunc(ctx, s.db, func(tx pgx.Tx) error {
		_, err := c.item.Enqueue(ctx, "count-go", struct{}{})
		for range 99 {
			_, insertErr := c.item.EnqueueTx(ctx, app.Tx(tx.Exec), "count-go", struct{}{})
			err = errors.Join(err, insertErr)
		}
		if err := c.CloseExecution(ctx, "count-go"); protocol.CodeOf(err) != protocol.CodeConflict {
			t.Errorf("got %v for a direct close, want CONFLICT", err)
		}
		var closeErr, startErr error
		closed, closeErr = c.total.CloseAfterTx(ctx, app.Tx(tx.Exec), "count-go", struct{}{})
		started, startErr = c.item.StartTx(ctx, app.Tx(tx.Exec), struct{}{})
		return errors.Join(err, closeErr, startErr)
	}); err != nil {
		t.Fatal(err)
	}
	for _, run := range []*app.Execution[int]{closed, started} {
		brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		if _, err := run.Result(brief); protocol.CodeOf(err) != protocol.CodeTimeout {
			t.Errorf("got %v for %s without a relay, want TIMEOUT", err, run.ID)
		}
		cancel()
	}
	for _, p := range programs {
		p.AwaitOutput(inserted)
	}

	s.startRelay()
	for run, want := range map[*app.Execution[int]]int{closed: 100, started: 1} {
		if got, err := run.Result(ctx); err != nil || got != want {
			t.Errorf("got %d and %v for %s, want %d", got, err, run.ID, want)
		}
	}
	for _, p := range programs {
		if code := p.Exit(harness.Timeout); code != 0 {
			t.Errorf("got exit code %d and the output %s, want 0", code, p.Output())
		}
	}
}

func TestCloseRow_WaitsForRefusedInputAndNeedsItsRun(t *testing.T) {
	s := newSite(t)
	s.insert("/start/e/close", "{}")
	s.insert("/queue/e/r", "valid")
	s.insert("/queue/e/invalid name", "x")
	s.insert("/start/unknown/close", "{ }")
	s.startRelay()
	s.awaitRows("{}", "x INVALID_NAME", "{ } NOT_FOUND")
	s.exec(`DELETE FROM waybill_outbox WHERE error IS NOT NULL`)
	s.awaitRows()
	if got, err := s.mesh.Connect().ExecutionStatus(t.Context(), "e"); err != nil || got.State != protocol.ExecutionRunning || got.Published != 1 {
		t.Errorf("got %+v and %v, want a closed run with one message", got, err)
	}
}

// The rows come from plain SQL, so the process that closes knows nothing of them.
func TestOvertakenRow_IsInputOrDeadLetterOfItsRun(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	c := s.mesh.Connect()
	s.work("r")
	for id, route := range map[string]string{"e": "r", "running": "idle"} {
		s.insert("/queue/"+id+"/"+route, "overtaken")
		_, err := c.Publish(ctx, client.Queue(id, route), nil)
		if _, closeErr := c.CloseExecution(ctx, id); err != nil || closeErr != nil {
			t.Fatal(err, closeErr)
		}
	}
	if _, err := c.WaitExecution(ctx, "e"); err != nil {
		t.Fatal(err)
	}
	s.exec(`INSERT INTO waybill_outbox (destination, payload, created_at) VALUES ('/queue/e/r', 'after the close', now() + '1s')`)
	s.startRelay()
	s.awaitRows("after the close EXECUTION_CLOSED")
	if got, err := c.ExecutionStatus(ctx, "running"); err != nil || got.Ready != 2 {
		t.Errorf("got %+v and %v, want 2 ready messages", got, err)
	}
	harness.Await(t, "the summary to report the dead letter", func() bool {
		got, err := c.ExecutionStatus(ctx, "e")
		return err == nil && got.State == protocol.ExecutionSucceeded && got.Failed == 1
	})
}

func TestPublishTx_RefusesPool(t *testing.T) {
	s := newSite(t)
	_, err := client.PublishTx(t.Context(), s.db.Exec, client.Topic("t"), nil)
	for _, err := range []error{err, client.StartTx(t.Context(), s.db.Exec, "pool", client.Start{}), client.CloseTx(t.Context(), s.db.Exec, "pool", client.Ending{})} {
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("got %v, want INVALID_ARGS", err)
		}
	}
	s.awaitRows()
}
