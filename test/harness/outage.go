package harness

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// OutageFixture is a set of messages stored on a broker before an outage: a dead letter, a ready
// message without a consumer and, optionally, a delayed message.
type OutageFixture struct {
	mesh                 *Mesh
	broker, execution    string
	dead, ready, delayed string // message IDs
}

// NewOutageFixture stores the fixture's messages in an execution. Set withDelayed if the broker can
// delay a retry for an hour.
func (m *Mesh) NewOutageFixture(broker, execution string, withDelayed bool) *OutageFixture {
	m.t.Helper()
	l := &OutageFixture{mesh: m, broker: broker, execution: execution}
	c := m.Connect()
	Work(m.t, c, execution, "worked", func(context.Context, *client.Delivery) error { return nil })
	l.ready = l.put(c, "ready")
	l.dead = l.put(c, "dead")
	w := Work(m.t, c, execution, "dead", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("no luck")) })
	l.await("dead", func(q wire.QueueInfo) bool { return q.Dead == 1 })
	workers := []*client.Worker{w}
	if withDelayed {
		l.delayed = l.put(c, "waiting")
		workers = append(workers, Work(m.t, c, execution, "waiting", func(context.Context, *client.Delivery) error { return errors.New("no luck") }, client.Backoff(time.Hour)))
		l.await("waiting", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
	}
	for _, w := range workers {
		if err := w.Stop(m.t.Context()); err != nil {
			m.t.Fatal(err)
		}
	}
	return l
}

func (l *OutageFixture) put(c *client.Client, route string) string {
	l.mesh.t.Helper()
	return Publish(l.mesh.t, c, client.Queue(l.execution, route), "x").MessageID
}

func (l *OutageFixture) await(route string, is func(q wire.QueueInfo) bool) {
	l.mesh.t.Helper()
	Await(l.mesh.t, l.execution+"/"+route+" to hold the fixture's message", func() bool {
		q := l.mesh.Queue(l.execution, route)
		return q.PartialReason == "" && is(q)
	})
}

// CheckCounted fails the test unless the metrics and `execution ls` count the fixture's messages.
func (l *OutageFixture) CheckCounted() {
	t, m := l.mesh.t, l.mesh
	t.Helper()
	want := map[string]float64{"up": 1, "messages_ready": 1, "messages_dead": 1, "messages_delayed": min(1, float64(len(l.delayed))), "unpolled_queues": 0}
	for name, n := range want {
		Await(t, "the broker's gauge "+name, func() bool {
			value, found := m.metric(BrokerMetrics + name + `{broker="` + l.broker + `"}`)
			return found && value == n
		})
	}
	for _, name := range []string{"messages_ready", "messages_dead", "queues_without_consumers", "stalled_seconds"} {
		Await(t, "the router's gauge "+name, func() bool {
			value, _ := m.metric("waybill_" + name + `{service="router"}`)
			return value > 0
		})
	}
	Await(t, "execution ls to count the messages", func() bool {
		var all []protocol.ExecutionStatus
		r := m.Run("execution", "ls", "--json")
		if err := json.Unmarshal([]byte(r.Stdout), &all); err != nil || r.Code != 0 {
			t.Fatalf("execution ls: %v: %+v", err, r)
		}
		i := slices.IndexFunc(all, func(e protocol.ExecutionStatus) bool { return e.Execution == l.execution })
		return i >= 0 && float64(all[i].Ready) == want["messages_ready"] && float64(all[i].Dead) == want["messages_dead"] && float64(all[i].Delayed) == want["messages_delayed"]
	})
}

// CheckUnknown fails the test unless the CLI, HTTP API and metrics report the unavailable broker's
// counts as unknown rather than zero.
func (l *OutageFixture) CheckUnknown() {
	t, m := l.mesh.t, l.mesh
	t.Helper()
	Await(t, "the broker to be reported unavailable", func() bool { return strings.Contains(m.Queue(l.execution, "ready").PartialReason, l.broker) })
	for _, args := range [][]string{
		{"queue", "ls", "--execution", l.execution}, {"execution", "ls"}, {"mesh", "stats"}, {"dlq", "ls"}, {"dlq", "ls", l.execution + "/dead"}, {"message", "delayed", "ls", "--execution", l.execution},
	} {
		if r := m.Run(args...); r.Code != 0 || !strings.Contains(r.Stdout, l.broker) || !strings.Contains(r.Stdout, "unknown") && !strings.Contains(r.Stdout, "not checked") {
			t.Errorf("%v: exit code %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	status, err := admin.ExecutionStatus(meshtest.Context(t), m.admin, l.execution, clientwire.ExecutionStatusRequest{})
	if err != nil || status.Finished || !strings.Contains(status.PartialReason, "broker "+l.broker) {
		t.Errorf("execution status: got %+v and error %v, want partial counts that name the broker", status, err)
	}
	if r := m.Run("mesh", "reconcile"); r.Code != 4 || !strings.Contains(r.Stdout, "broker unavailable: "+l.broker) {
		t.Errorf("reconcile: exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if out := m.Run("mesh", "diagnose").Stdout; !slices.ContainsFunc(strings.Split(out, "\n"), func(line string) bool {
		return strings.HasPrefix(line, "FAILED  worked ") && strings.Contains(line, "broker "+l.broker+" at ")
	}) {
		t.Errorf("unexpected diagnose output: %s", out)
	}
	Await(t, "the broker's depth gauges to disappear", func() bool {
		up, found := m.metric(BrokerMetrics + `up{broker="` + l.broker + `"}`)
		_, known := m.metric(BrokerMetrics + `messages_ready{broker="` + l.broker + `"}`)
		return found && up == 0 && !known
	})
	if body := m.Get("/api/v1/queues?queue=" + l.execution + "/ready"); !strings.Contains(body, `"partial_reason":"broker `+l.broker) {
		t.Errorf("unexpected HTTP response: %s", body)
	}
	l.checkUnavailable("broker " + l.broker + " at ")
}

// CheckWithoutRouter fails the test unless dead letters and delayed messages are reported as
// unavailable while no router is running.
func (l *OutageFixture) CheckWithoutRouter() {
	t, m := l.mesh.t, l.mesh
	t.Helper()
	reason := "the broker " + l.broker + " is unreachable because some router shards have no owner"
	for _, list := range []string{"dlq", "message delayed"} {
		if r := m.Run(strings.Fields(list + " ls")...); r.Code != 0 || !strings.Contains(r.Stdout, reason) {
			t.Errorf("%s ls: exit code %d: %s%s", list, r.Code, r.Stdout, r.Stderr)
		}
	}
	l.checkUnavailable(reason)
}

// checkUnavailable fails the test unless every command that needs one of the messages fails with
// UNAVAILABLE and the given reason.
func (l *OutageFixture) checkUnavailable(reason string) {
	t, m := l.mesh.t, l.mesh
	t.Helper()
	commands := [][]string{
		{"message", "history", l.ready}, {"dlq", "show", l.dead}, {"dlq", "redrive", l.dead}, {"dlq", "redrive", l.execution + "/dead"}, {"dlq", "discard", l.dead},
		{"message", "delayed", "release", "--execution", l.execution},
	}
	if l.delayed != "" {
		commands = append(commands, []string{"message", "delayed", "release", l.delayed}, []string{"message", "delayed", "cancel", l.delayed}, []string{"message", "delayed", "cancel", l.execution + "/waiting"})
	}
	for _, args := range commands {
		r := m.Run(args...)
		output := r.Stdout + r.Stderr
		if !strings.Contains(output, string(protocol.CodeUnavailable)) || !strings.Contains(output, reason) || strings.Contains(output, "publish") {
			t.Errorf("%v: exit code %d: %s", args, r.Code, output)
		}
	}
}

// CheckRecovered fails the test unless all messages are still present after the broker has
// recovered.
func (l *OutageFixture) CheckRecovered() {
	t, m := l.mesh.t, l.mesh
	t.Helper()
	l.await("ready", func(q wire.QueueInfo) bool { return q.Ready == 1 })
	l.await("dead", func(q wire.QueueInfo) bool { return q.Dead == 1 })
	if l.delayed != "" {
		l.await("waiting", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
	}
	Await(t, "the dead letter to be redriven", func() bool {
		n, err := m.Redrive(wire.DLQOpRequest{Queue: scope.ScopedName(l.execution, "dead")})
		return err == nil && n == 1
	})
}
