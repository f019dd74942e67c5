//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// Each kill follows the start of a new run and of a handler. Every fifth one kills the broker.
func TestJoins_GiveExactSumsAcrossKills(t *testing.T) {
	kills := 5
	if os.Getenv("WAYBILL_KILLS") != "" {
		kills = harness.Kills(t)
	}
	onPrivateBrokers(t, func(t *testing.T, m *harness.Mesh, killBroker func()) {
		f, began := harness.StartSumFleet(t, m), time.Now()
		for n := range kills {
			f.StartRuns(1)
			f.AwaitHandler([]string{"split", "add"}[n%2])
			harness.Wait(t, time.Duration(harness.Random(t).IntN(150))*time.Millisecond) // before, during or after its commit
			if n%5 == 2 {
				killBroker()
			} else {
				meshKill(m)()
			}
		}
		t.Logf("%d kills took %v", kills, time.Since(began))
		f.CheckSums()
	})
}

// Each level of the fan-out has its route and its join on another broker.
func TestJoins_SpanAllBrokers(t *testing.T) {
	t.Parallel()
	var brokers, routes strings.Builder
	for _, k := range kinds[1:] {
		fmt.Fprintf(&brokers, "  %s: %s\n", k.broker(), k.start(t))
		fmt.Fprintf(&routes, "  - {pattern: /queue/*/%s*, broker: %s}\n", k.name, k.broker())
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, "brokers:\n"+brokers.String()+"routes:\n"+routes.String()))
	c := m.Connect()
	for i, k := range kinds[1:] {
		m.CheckRoundTrip("probe", k.name, k.broker())
		harness.Work(t, c, "run", kinds[i].name, harness.SplitInTwo(k.name, k.name+"-join"))
		harness.Work(t, c, "run", k.name+"-join", harness.ListResults)
	}
	harness.Work(t, c, "run", "final", harness.ListResults)
	leaves, _ := harness.WorkManually(t, c, "run", kinds[len(kinds)-1].name)
	start := client.Start{Input: []client.Message{{To: client.Queue("run", kinds[0].name)}}, Final: &client.Message{To: client.Queue("run", "final")}}
	if _, err := c.StartExecution(t.Context(), "run", start); err != nil {
		t.Fatal(err)
	}
	for range 8 {
		d := harness.Receive(t, "a leaf", leaves)
		d.SetResult(d.Data)
		d.End <- nil
	}
	awaitOutcome(t, c, "run")
	const want = "[[[[000 001] [010 011]] [[100 101] [110 111]]]]"
	if got, err := c.WaitExecutionResult(t.Context(), "run"); string(got) != want || err != nil {
		t.Errorf("got %s and %v, want %s", got, err, want)
	}
	m.Balanced()
}

func awaitOutcome(t *testing.T, c *client.Client, execution string) client.ExecutionStatus {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.Timeout) // RabbitMQ can omit a message for three minutes
	defer cancel()
	status, err := c.WaitExecution(ctx, execution)
	if err != nil {
		t.Fatalf("%s: got %+v and %v, want an outcome", execution, status, err)
	}
	return status
}

// onPurgeableBrokers runs test in parallel on a mesh for each durable remote broker.
func onPurgeableBrokers(t *testing.T, test func(*testing.T, *harness.Mesh, purgeable)) {
	t.Helper()
	for name, provision := range map[string]func(*testing.T) purgeable{
		"rabbitmq": func(t *testing.T) purgeable { return purgeableRabbitMQ(t, "") }, "artemis": purgeableArtemis, "pulsar": purgeablePulsar,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := provision(t)
			test(t, harness.Start(t, "--config", harness.WriteConfig(t, "adapter: "+b.config)), b)
		})
	}
}

// One execution loses its messages while the mesh is down, and another while it runs.
func TestItems_AreWrittenAgainIfDeletedOnBroker(t *testing.T) {
	t.Parallel()
	onPurgeableBrokers(t, func(t *testing.T, m *harness.Mesh, b purgeable) {
		const n = 50
		c, executions := m.Connect(), []string{b.name + "-down", b.name + "-up"}
		publishAndClose := func(execution string) {
			for range n {
				publish(t, c, client.Queue(execution, "r"), "x")
			}
			wantOutput(t, m.Run("execution", "close", execution), 0, "")
		}
		publishAndClose(executions[0])
		m.Kill()
		b.purge()
		m.Restart()
		publishAndClose(executions[1])
		b.purge()
		for _, execution := range executions {
			harness.Work(t, c, execution, "r", func(context.Context, *client.Delivery) error { return nil })
		}
		for _, execution := range executions {
			if got := awaitOutcome(t, c, execution); got.State != protocol.ExecutionSucceeded || got.Published != n || got.Acknowledged != n {
				t.Errorf("got %+v, want success with %d published and acknowledged messages", got, n)
			}
		}
	})
}

func TestItems_SurviveRestoreWithBrokerAhead(t *testing.T) {
	t.Parallel()
	onPurgeableBrokers(t, func(t *testing.T, m *harness.Mesh, b purgeable) {
		file, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "restored")
		c := m.Connect()
		publish(t, c, client.Queue("known", "r"), "before the backup")
		publish(t, c, client.Queue("closed", "parent"), "x")
		wantOutput(t, m.Run("execution", "close", "closed"), 0, "")
		wantOutput(t, m.Run("backup", file), 0, "")
		publish(t, c, client.Queue("known", "r"), "after the backup")
		publish(t, c, client.Queue("unknown", "r"), "new execution")
		harness.Work(t, c, "closed", "parent", func(_ context.Context, d *client.Delivery) error { return d.Emit("r", []byte("follow-up")) })
		harness.Await(t, "the follow-up to reach the broker", func() bool {
			q := m.Queue("closed", "r")
			return q.Ready == 1 && q.InHandover == 0
		})
		m.AwaitDead("closed", "parent", 0)
		m.Terminate()
		m.Exit(harness.Timeout)

		wantOutput(t, m.Run("restore", file, "--data", data), 0, "")
		m = harness.StartOn(t, data)
		wantOutput(t, m.Run("execution", "show", "closed"), 0, "running")
		wantOutput(t, m.Run("mesh", "resume"), 0, "")
		c = m.Connect()
		for _, execution := range []string{"known", "unknown"} { // a reused number would end before its older message arrives
			m.CheckRoundTrip(execution, "other", b.name)
		}
		for execution, missing := range map[string][]string{"known": {"before the backup", "after the backup"}, "unknown": {"new execution"}, "closed": {"follow-up"}} {
			deliveries, _ := harness.WorkManually(t, c, execution, "r")
			for len(missing) > 0 {
				d := harness.Receive(t, fmt.Sprintf("the messages %q", missing), deliveries)
				missing = slices.DeleteFunc(missing, func(payload string) bool { return payload == string(d.Data) })
				d.End <- nil
			}
		}
		wantOutput(t, m.Run("execution", "close", "known"), 0, "")
		if got := awaitOutcome(t, c, "known"); got.State != protocol.ExecutionSucceeded {
			t.Errorf("got %+v, want success", got)
		}
		harness.Work(t, c, "closed", "parent", func(context.Context, *client.Delivery) error { return nil }) // the backup lacks its acknowledgment
		if got := awaitOutcome(t, c, "closed"); got.State != protocol.ExecutionSucceeded || got.Acknowledged != 2 {
			t.Errorf("got %+v, want success with the parent and its follow-up", got)
		}
	})
}
