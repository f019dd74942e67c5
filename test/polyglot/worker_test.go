//go:build integration

// Package polyglot_test runs Python and TypeScript workers, written only from docs/reference/protocol.md,
// against real meshes.
package polyglot_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// instruction is a message payload that selects the behavior of the handler in the driver, which is
// the Python or TypeScript worker program under test.
type instruction struct {
	Do        string `json:"do"`
	Name      string `json:"name"`
	Times     int    `json:"times,omitempty"`
	Outcome   string `json:"outcome,omitempty"`
	Until     string `json:"until,omitempty"`
	Execution string `json:"execution,omitempty"`
	Route     string `json:"route,omitempty"`
}

func publish(t *testing.T, c *client.Client, to client.Destination, o instruction) *client.Receipt {
	t.Helper()
	body, err := json.Marshal(o)
	if err != nil {
		t.Fatal(err)
	}
	receipt, err := c.Publish(t.Context(), to, body, client.Header("x-test", "of "+o.Name))
	if err != nil {
		t.Fatal(err)
	}
	return receipt
}

func forEachLanguage(t *testing.T, test func(t *testing.T, l *language)) {
	for i := range languages {
		l := &languages[i]
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			test(t, l)
		})
	}
}

func awaitCounters(t *testing.T, m *harness.Mesh, execution, route string, want map[string]uint64) {
	t.Helper()
	harness.Await(t, "the expected queue counters", func() bool {
		got := m.Queue(execution, route).Counters
		for name, n := range want {
			if got[name] != n {
				return false
			}
		}
		return true
	})
}

// The test covers every outcome, attempt counting, publishing and jobs in each language.
func TestWorker_ReportsOutcomes(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c := m.Connect()
		d := l.start(t, options{NATS: m.URL, Execution: l.name, Topic: l.name + ".events", Observer: l.name, Window: 5})
		orders := client.Queue(l.name, "jobs")
		receipt := publish(t, c, orders, instruction{Do: "ok", Name: "good"})
		publish(t, c, orders, instruction{Do: "fail", Name: "flaky", Times: 2})
		publish(t, c, orders, instruction{Do: "fail", Name: "broken", Times: 9})
		publish(t, c, orders, instruction{Do: "reject", Name: "bad"})
		if e := d.awaitStart("good", 1); e.ID != receipt.MessageID || e.Header != "of good" {
			t.Errorf("got delivery %+v, want message %s", e, receipt.MessageID)
		}
		d.awaitEnd("good", 1)
		d.awaitEnd("flaky", 3)
		d.awaitStart("broken", 3)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 2, "failed": 5, "rejected": 1})
		harness.Await(t, "two dead letters", func() bool { return m.Queue(l.name, "jobs").Dead == 2 })
		for _, letter := range m.DeadLetters("/queue/" + l.name + "/jobs") {
			switch {
			case letter.Reason == protocol.ReasonRejected && letter.Error == "never" && letter.Attempts == 1:
			case letter.Reason == protocol.ReasonFailed && regexp.MustCompile("no luck$").MatchString(letter.Error) && letter.Attempts == 3:
			default:
				t.Errorf("dead letter %+v", letter)
			}
		}
		if n := d.starts("broken"); n != 3 {
			t.Errorf("got %d attempts, want 3", n)
		}

		if l.name == "python" {
			checkIncompleteOutcomes(t, m, c, d, l)
		}
		checkPublish(t, m, c, d, l)
		checkJobs(t, m, c, d, l)
		checkLateOutcome(t, m, c, d, l)
	})
}

// checkIncompleteOutcomes has the driver report each non-final outcome twice. The message must be
// redelivered without consuming an attempt.
func checkIncompleteOutcomes(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	outcomes := []string{"pending", "delivered", "expired", "of a later version"}
	for _, outcome := range outcomes {
		publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "incomplete", Name: outcome, Times: 2, Outcome: outcome})
	}
	for _, outcome := range outcomes {
		d.awaitEnd(outcome, 1)
		if n := d.starts(outcome); n != 3 {
			t.Errorf("outcome %q: got %d calls, want 3", outcome, n)
		}
	}
	awaitCounters(t, m, l.name, "jobs", map[string]uint64{"incomplete": 8, "acknowledged": 6, "failed": 5})
	if q := m.Queue(l.name, "jobs"); q.Dead != 2 {
		t.Errorf("got %d dead letters, want 2", q.Dead)
	}
}

// checkPublish has the driver publish twice with one dedup id and once to an invalid name.
func checkPublish(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	jobs := client.Queue(l.name, "jobs")
	publish(t, c, jobs, instruction{Do: "publish", Name: "first", Execution: l.name, Route: "results"})
	first := d.awaitEnd("first", 1)
	publish(t, c, jobs, instruction{Do: "publish", Name: "second", Execution: l.name, Route: "results"})
	second := d.awaitEnd("second", 1)
	if first.MessageID == "" || first.Duplicate || second.MessageID != first.MessageID || !second.Duplicate {
		t.Errorf("got %+v and %+v, want the second publish to be a duplicate", first, second)
	}
	if q := m.Queue(l.name, "results"); q.Ready != 1 {
		t.Errorf("%d messages are stored, want 1", q.Ready)
	}
	publish(t, c, jobs, instruction{Do: "publish", Name: "refused", Execution: l.name, Route: "results.dlq"})
	if e := d.awaitEnd("refused", 1); e.Code != string(protocol.CodeInvalidName) {
		t.Errorf("publish to an invalid name: got code %q, want INVALID_NAME", e.Code)
	}
}

// checkJobs has the driver define a queue and enqueue a job for itself. It also calls the driver's
// function from the driver and from Go.
func checkJobs(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	orders, queue := client.Queue(l.name, "jobs"), l.name+"-turns"
	publish(t, c, orders, instruction{Do: "enqueue", Name: "outer", Execution: l.name, Route: queue})
	if e := d.awaitEnd("outer", 1); e.MessageID == "" || e.Duplicate {
		t.Errorf("defining a queue and enqueueing a job: got %+v", e)
	}
	if e := d.awaitEnd("inner", 2); e.Receipt != "r-1" {
		t.Errorf("the job was %+v", e)
	}
	harness.Await(t, "the expected queue counters", func() bool {
		got := m.QueueNamed("/jobs/" + queue).Counters
		return got["failed"] == 1 && got["acknowledged"] == 1
	})
	publish(t, c, orders, instruction{Do: "call", Name: "caller", Execution: l.name})
	if e := d.awaitEnd("caller", 1); e.Header != "answered" {
		t.Errorf("unexpected call result %+v", e)
	}
	if answer, err := c.Call(t.Context(), l.name, "driver::obey", []byte(`{"do":"answer","name":"called"}`)); err != nil || !regexp.MustCompile(`"header": ?"answered"`).Match(answer) {
		t.Errorf("call from Go: got %s, %v", answer, err)
	}
	if _, err := c.Call(t.Context(), l.name, "driver::obey", []byte(`{"do":"reject","name":"called"}`)); protocol.CodeOf(err) != protocol.CodeFunctionFailed {
		t.Errorf("a call that fails: %v", err)
	}
}

// checkLateOutcome checks that an outcome sent after the handler's timeout is ignored and only
// increments the "superseded" counter.
func checkLateOutcome(t *testing.T, m *harness.Mesh, c *client.Client, d *driver, l *language) {
	t.Helper()
	publish(t, c, client.Queue(l.name, "hasty"), instruction{Do: "late", Name: "slow"})
	d.awaitEnd("slow", 2)
	d.awaitEnd("slow", 1)
	awaitCounters(t, m, l.name, "hasty", map[string]uint64{"failed": 1, "acknowledged": 1})
	harness.Await(t, "the late outcome to be counted", func() bool { return m.Stats()["router"].Counters["superseded"] > 0 })
}

func TestObserver_RetriesAndResumesBacklog(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c := m.Connect()
		o := options{NATS: m.URL, Execution: l.name, Topic: l.name + ".events", Observer: l.name + "-observer", Window: 5}
		d := l.start(t, o)
		topic := client.Topic(o.Topic)
		if r := publish(t, c, topic, instruction{Do: "fail", Name: "flaky", Times: 1}); r.Listeners != 1 {
			t.Errorf("%d observers", r.Listeners)
		}
		d.awaitEnd("flaky", 2)
		d.Terminate()
		if code := d.Exit(harness.Timeout); code != 0 {
			t.Errorf("driver exited with code %d:\n%s", code, d.Output())
		}
		publish(t, c, topic, instruction{Do: "ok", Name: "backlog"})
		back := l.start(t, o)
		back.awaitEnd("backlog", 1)
		harness.Await(t, "nothing is left in its queue", func() bool {
			q := m.QueueNamed(o.Topic + "::observer:" + o.Observer)
			return q.Counters["acknowledged"] == 2 && q.Dead+q.Ready+q.Delayed+q.InFlight == 0
		})
	})
}

func TestWorker_StopOrKillConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		c := m.Connect()
		never := filepath.Join(t.TempDir(), "never")
		o := options{NATS: m.URL, Execution: l.name, Topic: l.name + ".events", Observer: l.name, Window: 0.1}
		d := l.start(t, o)
		publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "hold", Name: "held", Until: never})
		d.awaitStart("held", 1)
		d.Terminate()
		if code := d.Exit(harness.Timeout); code != 0 {
			t.Errorf("driver exited with code %d:\n%s", code, d.Output())
		}
		if q := m.Queue(l.name, "jobs"); q.Ready != 1 || q.Consumers != 0 {
			t.Errorf("unexpected queue state after a graceful stop: %+v", q)
		}
		o.Observer += "-2"
		d = l.start(t, o)
		d.awaitStart("held", 1)
		d.Kill()
		o.Observer += "-3"
		d = l.start(t, o)
		d.awaitStart("held", 1)
		if err := os.WriteFile(never, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		d.awaitEnd("held", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0, "worker_lost": 1})
	})
}

// The handler must run once, and its outcome must be accepted.
func TestWorker_HandlerSurvivesMeshRestart(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		c := m.Connect()
		until := filepath.Join(t.TempDir(), "until")
		d := l.start(t, options{NATS: m.URL, Execution: l.name, Topic: l.name + ".events", Observer: l.name, Window: 5})
		jobs := client.Queue(l.name, "jobs")
		publish(t, c, jobs, instruction{Do: "hold", Name: "during", Until: until})
		d.awaitStart("during", 1)
		m.Kill()
		if err := os.WriteFile(until, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		d.awaitEnd("during", 1) // while the mesh is down
		m.Restart()
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0})
		publish(t, c, jobs, instruction{Do: "ok", Name: "after"})
		d.awaitEnd("after", 1)
		if n := d.starts("during"); n != 1 {
			t.Errorf("handler started %d times, want 1", n)
		}

		again := filepath.Join(t.TempDir(), "again")
		publish(t, c, jobs, instruction{Do: "hold", Name: "over", Until: again})
		d.awaitStart("over", 1)
		m.Kill()
		m.Restart()
		if err := os.WriteFile(again, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		d.awaitEnd("over", 1)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 3, "failed": 0})
		if n := d.starts("over"); n != 1 {
			t.Errorf("handler started %d times, want 1", n)
		}
	})
}

func TestExamples_PrintExpectedOutput(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		cmd := l.command(t, "example")
		if cmd.Env == nil {
			cmd.Env = os.Environ()
		}
		cmd.Env = append(cmd.Env, "WAYBILL_NATS="+m.URL)
		p := harness.Program(t, "example", cmd)
		for _, line := range []string{`made a thumbnail of a\.png on attempt 1 of 3`, `made a thumbnail of b\.png on attempt 2 of 3`, `new upload: a\.png`, `published gallery spring of ann\n(.*\n)*published gallery summer of ann`, `"published": ?"now"`} {
			p.AwaitOutput(regexp.MustCompile(line))
		}
		harness.Await(t, "a dead letter", func() bool { return m.Queue("run-1", "thumbnails").Dead == 1 })
		p.Terminate()
		if code := p.Exit(harness.Timeout); code != 0 {
			t.Errorf("unexpected exit code %d:\n%s", code, p.Output())
		}
		if n := m.Stats()["registry"].Gauges["workers"]; n != 0 {
			t.Errorf("got %v registered workers after the exit, want 0", n)
		}
	})
}
