package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/demo"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// demoTimeout prevents a hang. The demo normally takes a few seconds.
const demoTimeout = 2 * time.Minute

type demoCmd struct {
	Dirs []string `arg:"" optional:"" name:"dir" help:"Directories with Go source files. The sample pipeline runs once for each. Default: two directories of the Go toolchain."`
	Once bool     `help:"Exit after the report instead of running until Ctrl-C."`

	Cluster bool `help:"Run on a cluster of three local nodes, kill one of them halfway, and exit after the report."`
}

// Run starts a mesh in a temporary directory on free ports and runs the demo pipeline on it.
func (c *demoCmd) Run(a *app) (err error) {
	trees := c.Dirs
	if len(trees) == 0 {
		if trees, err = demo.DefaultTrees(a.ctx); err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp("", "waybill-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if c.Cluster {
		return c.runOnCluster(a, trees, dir)
	}
	m, err := up.Start(a.ctx, up.Options{
		Data: filepath.Join(dir, "data"), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0",
		Version: a.version, Logger: a.log(slog.LevelWarn),
	})
	if err != nil {
		return startupError(a, "up", err)
	}
	defer func() { err = errors.Join(err, m.Stop(context.Background())) }()
	a.useOwnMesh(m.NATS())
	announce(a, m)
	return c.send(a, trees, filepath.Join(dir, "store"), nil, func() error {
		if c.Once {
			return nil
		}
		return serve(a, m)
	})
}

// send runs the pipeline and prints its report. It calls halfway, unless it is nil, when half of the
// files have been parsed. After a successful report, it calls then while the workers are still running.
func (c *demoCmd) send(a *app, trees []string, store string, halfway func(), then func() error) (err error) {
	view := newLiveView(a)
	o := demo.Options{NATS: a.flags.NATS, Trees: trees, Store: store, Logger: slog.New(consoleHandler{a: &view.app})}
	if halfway != nil {
		o.Halfway = func() { view.suspend(halfway) }
	}
	run, err := demo.Start(a.ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, run.Close(context.Background())) }()
	a.printf("\nfinding, parsing and storing the Go files of %d directories, one execution each …", len(trees))
	a.printf("two workers store them in separate directories; the report stage runs last and adds up their results")
	began := time.Now()
	ctx, cancel := context.WithTimeout(a.ctx, demoTimeout)
	defer cancel()
	if err := finishDemo(ctx, a, view, run); err != nil {
		return err
	}
	a.printf("\ndone in %v\n", time.Since(began).Round(10*time.Millisecond))
	if err := c.report(a, run.Executions()); err != nil {
		return err
	}
	return then()
}

// finishDemo waits for the executions, and then resumes those that have failed.
func finishDemo(ctx context.Context, a *app, view *liveView, run *demo.Run) error {
	if err := awaitDemo(ctx, a, view, run, run.Executions()...); err != nil {
		return err
	}
	for _, e := range run.Executions() {
		if err := resumeDemo(ctx, a, view, run, e); err != nil {
			return err
		}
	}
	return nil
}

// resumeDemo redrives the storage failures of e, and then skips the files that cannot be parsed.
func resumeDemo(ctx context.Context, a *app, view *liveView, run *demo.Run, e *demo.Execution) error {
	if e.HasStorageFailures() {
		a.printf("\nthe simulated storage failure is over; redriving its dead letters in %s …", e.ID)
		if _, err := call(a, wire.OpDLQRedrive, wire.DLQOpRequest{Queue: scope.ScopedName(e.ID, "store"), Actor: "demo"}); err != nil {
			return err
		}
		if err := awaitDemo(ctx, a, view, run, e); err != nil {
			return err
		}
	}
	if e.Status.State != protocol.ExecutionFailed {
		return nil
	}
	a.printf("\na redrive cannot fix a syntax error; skipping those files in %s …", e.ID)
	if err := e.Skip(ctx); err != nil {
		return err
	}
	return awaitDemo(ctx, a, view, run, e)
}

// awaitDemo shows the progress of the executions, and then prints their outcomes.
func awaitDemo(ctx context.Context, a *app, view *liveView, run *demo.Run, executions ...*demo.Execution) error {
	ids, errs := make([]string, len(executions)), make([]error, len(executions))
	var waiting sync.WaitGroup
	for i, e := range executions {
		ids[i] = e.ID
		waiting.Go(func() { errs[i] = e.Wait(ctx) })
	}
	stop := view.follow(ctx, run.Status, ids...)
	waiting.Wait()
	stop()
	if err := errors.Join(errs...); err != nil || a.flags.JSON {
		return err
	}
	for _, e := range executions {
		a.printf("")
		printFinished(a, &e.Status)
	}
	return nil
}

// report prints the results. It returns errDiffers if they differ from the totals computed without
// the mesh.
func (c *demoCmd) report(a *app, executions []*demo.Execution) error {
	for _, e := range executions {
		if err := e.Count(a.ctx); err != nil {
			return err
		}
	}
	letters, err := deadLetters(a, executions)
	if err != nil {
		return err
	}
	if a.flags.JSON {
		err = a.show(executions, nil)
	} else {
		printTotals(a, executions)
		if !c.Cluster { // the printed commands would outlive the cluster
			printDeadLetters(a, letters)
			a.printf("\nto redrive or skip failed items yourself, run the pipeline again:\n  %s", a.command("execution rerun --result "+executions[0].ID))
		}
	}
	for _, e := range executions {
		if !e.Agrees() {
			return errors.Join(err, fmt.Errorf("%w: execution %s: got %+v, want %+v", errDiffers, e.ID, e.Got, e.Want))
		}
	}
	return err
}

func printTotals(a *app, executions []*demo.Execution) {
	g := newGrid("EXECUTION", "STATE", "PUBLISHED", "ACKNOWLEDGED", "FAILURES", "SKIPPED", "DIRECTORY")
	for _, e := range executions {
		g.row(e.ID, string(e.Got.State), e.Got.Published, e.Got.Acknowledged, e.Got.FailedAttempts, e.Got.Skipped, e.Tree)
	}
	g.write(a.stdout)
	a.printf("")
	for _, e := range executions {
		if e.Agrees() {
			a.printf("%s: totals match a direct walk: %v files stored with %v functions", e.ID, count(e.Want.Files), count(e.Want.Functions))
		} else {
			a.printf("%s: totals DIFFER from a direct walk, which expects %+v", e.ID, e.Want)
		}
	}
}

// deadLetters returns a few skipped dead letters of each execution.
func deadLetters(a *app, executions []*demo.Execution) ([]protocol.DeadLetter, error) {
	var letters []protocol.DeadLetter
	for _, e := range executions {
		for i := range e.Status.Routes {
			r := &e.Status.Routes[i]
			if r.Skipped == 0 {
				continue
			}
			page, err := call(a, wire.OpDLQList, wire.DLQListRequest{Queue: scope.ScopedName(e.ID, r.Route), Limit: 3})
			if err != nil {
				return nil, err
			}
			letters = append(letters, page.DeadLetters...)
		}
	}
	return letters, nil
}

func printDeadLetters(a *app, letters []protocol.DeadLetter) {
	if len(letters) == 0 {
		return
	}
	a.printf("\nskipped items stay readable (list all with %s):", a.command("dlq ls"))
	g := newGrid("ID", "QUEUE", "ATTEMPTS", "REASON", "ERROR")
	for _, l := range letters {
		g.row(l.MessageID, l.Queue, l.Attempts, l.Reason, abbreviate(filepath.Base(l.Error), 60))
	}
	g.write(a.stdout)
}

// serve keeps the mesh and the demo's workers running until Ctrl-C.
func serve(a *app, m *up.Mesh) error {
	a.printf("\nrunning until Ctrl-C; open the console at %s/ or try these commands in another terminal:", m.HTTP())
	for _, rest := range []string{"execution ls", "queue ls", "worker subscriptions", "dlq ls", "mesh stats"} {
		a.printf("  %s", a.command(rest))
	}
	a.printf("  curl %s/readyz\n  curl %s/metrics", m.HTTP(), m.HTTP())
	select {
	case <-a.ctx.Done():
		a.hintf(shutdownHint)
		return nil
	case <-m.Failed():
		return m.Err()
	}
}
