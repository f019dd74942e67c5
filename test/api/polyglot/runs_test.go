//go:build integration

package polyglot_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// runsApp runs the application runs in one language. Its handlers are:
//
//   - item returns its number, and rejects a negative one. Its failure budget is 1.
//   - total returns the sum of its results, plus 1,000 for each skipped item.
//   - review emits a total that waits for the signal amount. Its number is the timeout in milliseconds, or 0.
//   - finished, a job, appends "ID SEQUENCE OUTCOME REASON: CAUSE" to the journal.
//
// Its program takes a command, an execution id and numbers, and prints the code of any error. start and review start a
// run with a message of item or review for each number. close enqueues items and closes their execution. These three
// name total as the final stage and finished as on_end. signal sends the number as the signal amount.
type runsApp struct {
	t        *testing.T
	language string
	journal  string
	url      string
	client   *client.Client
}

func TestRuns_EndSkipAndWaitForSignals(t *testing.T) {
	t.Parallel()
	for _, language := range mixedLanguages {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			m := harness.Start(t)
			a := &runsApp{t: t, language: language, journal: filepath.Join(t.TempDir(), "journal"), url: m.URL, client: m.Connect()}
			if err := os.WriteFile(a.journal, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			// No worker runs yet, so this signal precedes its wait, and the producer defines the queue of the job.
			a.run("review early 0", "")
			a.run("signal early 7", "")
			a.run("signal early 8", protocol.CodeConflict)
			harness.Program(t, "worker", a.configure(appWorker(t, language, "runs"))).AwaitOutput(workerIsReady)
			a.wantResult("early", "7")
			a.run("signal early 7", "")

			a.checkWaits()
			a.checkBudget()
			a.run("close closed 1 -1 2", "")
			a.wantResult("closed", "1003")
			a.awaitEnd("closed 1 succeeded : $")
		})
	}
}

func (a *runsApp) checkWaits() {
	a.run("review late 3600000", "")
	if got := a.awaitSignal("late"); got.Name != "amount" || got.Route != "runs.total" || time.Until(got.Deadline).Round(time.Hour) != time.Hour {
		a.t.Errorf("got %+v, want runs.total to wait for amount for an hour", got)
	}
	a.run("signal late 9", "")
	a.wantResult("late", "9")

	a.run("review timeout 1", "")
	a.wantResult("timeout", "0")
	a.run("signal timeout 9", protocol.CodeConflict)

	a.run("review cancelled 0", "")
	if got := a.awaitSignal("cancelled"); !got.Deadline.IsZero() {
		a.t.Errorf("got %+v, want a wait without a deadline", got)
	}
	if _, err := a.client.CancelExecution(a.t.Context(), "cancelled"); err != nil {
		a.t.Fatal(err)
	}
	a.awaitEnd("cancelled 1 cancelled requested: ")
}

func (a *runsApp) checkBudget() {
	a.run("start within 5 -1", "")
	a.wantResult("within", "1005")
	a.awaitEnd("within 1 succeeded : $")

	a.run("start no-success -1", "")
	a.awaitEnd("no-success 1 failed failed_items: .*negative")

	a.run("start beyond 5 -1 -2", "")
	a.awaitEnd("beyond 1 failed failed_items: .*negative")
	got, err := a.client.ExecutionStatus(a.t.Context(), "beyond")
	if err != nil || got.Skipped != 0 || got.ResumableUntil.Sub(got.EndedAt) != time.Hour {
		a.t.Errorf("got %+v and %v, want no skipped item and a run that is resumable for an hour", got, err)
	}
	if _, err := a.client.SkipFailedItems(a.t.Context(), "beyond"); err != nil {
		a.t.Fatal(err)
	}
	a.awaitEnd("beyond 2 succeeded : $")
	a.wantResult("beyond", "2005")
}

func (a *runsApp) configure(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = append(cmd.Environ(), "WAYBILL_NATS="+a.url, "JOURNAL="+a.journal, goRunsEnv+"=1")
	return cmd
}

// run runs the program, and requires the given error code, or none.
func (a *runsApp) run(command string, want protocol.Code) {
	a.t.Helper()
	cmd := a.configure(appProducer(a.t, a.language, "runs"))
	cmd.Args = append(cmd.Args, strings.Fields(command)...)
	var stdout strings.Builder
	exit := harness.ProgramWithStdout(a.t, command, cmd, &stdout).Exit(harness.Timeout)
	if got := strings.TrimSpace(stdout.String()); exit != 0 || got != string(want) {
		a.t.Fatalf("%s: got exit code %d and the error code %q, want 0 and %q", command, exit, got, want)
	}
}

func (a *runsApp) wantResult(id, want string) {
	a.t.Helper()
	ctx, cancel := context.WithTimeout(a.t.Context(), harness.Timeout)
	defer cancel()
	if got, err := a.client.WaitExecutionResult(ctx, id); err != nil || string(got) != want {
		a.t.Errorf("%s: got the result %q and %v, want %s", id, got, err, want)
	}
}

func (a *runsApp) awaitSignal(id string) protocol.AwaitedSignal {
	a.t.Helper()
	var signals []protocol.AwaitedSignal
	harness.Await(a.t, id+" to wait for a signal", func() bool {
		status, err := a.client.ExecutionStatus(a.t.Context(), id)
		signals = status.Signals
		return err == nil && len(signals) == 1
	})
	return signals[0]
}

// awaitEnd waits for a line of the journal that starts with a match of pattern.
func (a *runsApp) awaitEnd(pattern string) {
	a.t.Helper()
	line := regexp.MustCompile("(?m)^" + pattern)
	harness.Await(a.t, "the on_end job to record "+pattern, func() bool {
		journal, err := os.ReadFile(a.journal)
		return err == nil && line.Match(journal)
	})
}
