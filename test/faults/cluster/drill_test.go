//go:build integration

package cluster_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

const drillCalls = 10 // webhook calls that are in flight during the backup

// drill is a running mesh and its backup, which holds work of every kind that a mesh starts by itself.
type drill struct {
	original *harness.Mesh
	file     string
	dead     string // the id of a dead letter
	calls    atomic.Int64
}

// startDrill returns once the original has finished that work.
func startDrill(t *testing.T) *drill {
	d := &drill{original: harness.Start(t), file: filepath.Join(t.TempDir(), "backup")}
	backedUp := make(chan struct{})
	release := sync.OnceFunc(func() { close(backedUp) })
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		d.calls.Add(1)
		<-backedUp
	}))
	t.Cleanup(receiver.Close)
	defer release()
	m, c := d.original, d.original.Connect()
	d.dead = createDeadLetters(t, m, "drill", "dead", 1)
	runOK(t, m, "schedule", "add", "tick", "* * * * * *", "--queue", "drill/ticks")
	runOK(t, m, "webhook", "add", "hook", receiver.URL, "--queue", "drill/hook")
	for range drillCalls {
		harness.Publish(t, c, client.Queue("drill", "hook"), "{}")
	}
	runOK(t, m, "pub", "queue", "drill/delayed", "x", "--delay", "10s")
	runOK(t, m, "pub", "queue", "drill/expiring", "perishable", "--ttl", "10s")
	runOK(t, m, "execution", "start", "r", "x", "--id", "late", "--deadline", "10s")
	runOK(t, m, "backup", d.file)
	release()
	awaitTimers(t, m)
	harness.Await(t, "the original has called the webhook", func() bool { return d.calls.Load() == drillCalls })
	return d
}

func awaitTimers(t *testing.T, m *harness.Mesh) {
	t.Helper()
	harness.Await(t, "the delay, the expiry and the deadline have fired", func() bool {
		return m.Queue("drill", "delayed").Ready == 1 && m.Queue("drill", "expiring").Ready == 0 &&
			strings.Contains(runOK(t, m, "execution", "show", "late", "--json"), `"cancelled"`)
	})
}

func countTicks(m *harness.Mesh) int64 { return m.Queue("drill", "ticks").Ready }

// checkPaused checks that a copy shows the state of the backup, refuses changes and does nothing.
func (d *drill) checkPaused(t *testing.T, m *harness.Mesh) {
	t.Helper()
	ticks, originalTicks := countTicks(m), countTicks(d.original)
	for command, want := range map[string]string{
		"mesh ready": wire.PausedWarning, "mesh stats": "router", "mesh reconcile": "", "queue ls": "drill/hook", "queue peek drill/expiring": "perishable",
		"execution ls": "late", "execution show late": "running", "execution input late": "x", "message delayed ls": "drill/delayed",
		"message ls drill/hook --state ready": "drill/hook", "message history " + d.dead: "invalid", "dlq ls": "drill/dead", "dlq show " + d.dead: "invalid",
		"schedule ls": "tick", "webhook ls": "hook", "task ls": "", "mesh audit": "webhook.set",
	} {
		wantOutput(t, runOK(t, m, strings.Fields(command)...), want)
	}
	for _, command := range []string{
		"queue pause drill/hook", "queue define mails", "execution cancel late --yes", "dlq redrive " + d.dead, "message delayed release drill/delayed",
	} {
		wantOutput(t, runExpecting(t, m, harness.ExitUnreachable, strings.Fields(command)...), wire.PausedWarning)
	}
	wantOutput(t, m.Get("/metrics"), `waybill_restore_paused{service="registry"}`)
	harness.Await(t, "the original has published two more ticks", func() bool { return countTicks(d.original) >= originalTicks+2 })
	got := [...]int64{countTicks(m), m.Queue("drill", "hook").Ready, m.Queue("drill", "expiring").Ready, m.Queue("drill", "delayed").Ready, d.calls.Load()}
	if want := [...]int64{ticks, drillCalls, 1, 0, drillCalls}; got != want {
		t.Errorf("got %v ticks, ready messages (webhook, expiring, delayed) and webhook calls, want %v", got, want)
	}
}

func TestDrill_HasNoEffectUntilResume(t *testing.T) {
	d := startDrill(t)
	restoreData := func() string {
		data := filepath.Join(t.TempDir(), "data")
		wantOutput(t, runOK(t, d.original, "restore", d.file, "--data", data), "run: waybill mesh resume")
		return data
	}
	node := harness.StartOn(t, restoreData())
	node.Terminate()
	if code := node.Exit(harness.Timeout); code != harness.ExitOK {
		t.Errorf("got exit code %d, want 0", code)
	}
	node.Restart()
	d.checkPaused(t, node)
	separate := harness.StartSeparateOn(t, restoreData(), map[string]int{"router": 2})
	d.checkPaused(t, separate.Mesh)
	nodes := startAwaitingRestore(t, harness.NodeOptions{})
	runOK(t, nodes.Mesh, "restore", d.file)
	nodes.AwaitReady()
	nodes.All[0].Restart()
	nodes.AwaitReady()
	d.checkPaused(t, nodes.Mesh)

	d.original.Kill()
	copies := []*harness.Mesh{node, separate.Mesh, nodes.Mesh}
	for _, m := range copies {
		ticks := countTicks(m)
		wantOutput(t, runOK(t, m, "mesh", "resume"), "resumed the mesh")
		wantOutput(t, runOK(t, m, "mesh", "resume"), "is not paused")
		awaitTimers(t, m)
		harness.Await(t, "the schedule publishes", func() bool { return countTicks(m) > ticks })
		wantOutput(t, runOK(t, m, "mesh", "audit"), "mesh.resume")
	}
	harness.Await(t, "each copy has called the webhook", func() bool { return d.calls.Load() == int64(1+len(copies))*drillCalls })
	node.Kill()
	node.Restart()
	runOK(t, node, "pub", "queue", "drill/new", "x")
}

// The broker is a listener that refuses every login.
func TestDrill_ContactsNoBrokerUntilResume(t *testing.T) {
	t.Parallel()
	var connections atomic.Int64
	broker := httptest.NewUnstartedServer(nil)
	broker.Config.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
			c.Close()
		}
	}
	broker.Start()
	t.Cleanup(broker.Close)
	original, file, data := harness.Start(t), filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
	runOK(t, original, "pub", "queue", "e/r", "kept")
	runOK(t, original, "backup", file)
	runOK(t, original, "restore", file, "--data", data)
	m := harness.StartOn(t, data)
	runOK(t, m, "config", "apply", harness.WriteConfig(t, fmt.Sprintf(
		`{brokers: {old: {name: rabbitmq, config: {amqp_url: "amqp://%s"}}}, routes: [{pattern: /queue/elsewhere/**, broker: old}]}`, broker.Listener.Addr())))
	m.Terminate()
	m.Restart()
	wantOutput(t, runOK(t, m, "message", "ls", "e/r", "--state", "ready"), "e/r")
	wantOutput(t, runOK(t, m, "broker", "ls"), wire.PausedWarning)
	wantOutput(t, runExpecting(t, m, harness.ExitUnreachable, "pub", "queue", "e/r", "refused"), wire.PausedWarning)
	if n := connections.Load(); n != 0 {
		t.Fatalf("got %d connections to the broker, want 0", n)
	}

	runOK(t, m, "mesh", "resume", "--wait", "0")
	harness.Await(t, "the router reports the broker", func() bool {
		return strings.Contains(m.Run("mesh", "resume", "--wait", "1ms").Stderr, "cannot resume: ")
	})
	if connections.Load() == 0 {
		t.Error("got no connection to the broker after the pause, want some")
	}
	runOK(t, m, "config", "apply", harness.WriteConfig(t, "{brokers: {old: {state: draining}}, routes: []}"))
	runOK(t, m, "mesh", "resume")
	if got := runOK(t, m, "work", "e/r", "--count", "1"); !strings.Contains(got, "kept") || m.Queue("e", "r").Counters[wire.CountPublished] != 1 {
		t.Errorf("got %q and %+v, want only the message of the backup", got, m.Queue("e", "r"))
	}
}
