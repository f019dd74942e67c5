//go:build integration

package cluster_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func runOK(t *testing.T, m *harness.Mesh, args ...string) string {
	t.Helper()
	return runExpecting(t, m, harness.ExitOK, args...)
}

// runExpecting runs a command, checks its exit code and returns its output.
func runExpecting(t *testing.T, m *harness.Mesh, want int, args ...string) string {
	t.Helper()
	r := m.For(t).Run(args...)
	if r.Code != want {
		t.Fatalf("waybill %v: got exit code %d, want %d:\n%s%s", args, r.Code, want, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

func wantOutput(t *testing.T, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("got output %q, want it to contain %q", got, want)
	}
}

// restoreNode restores a backup into a new data directory, and starts a mesh on it.
func restoreNode(t *testing.T, source *harness.Mesh, file string) *harness.Mesh {
	t.Helper()
	data := filepath.Join(t.TempDir(), "data")
	runOK(t, source, "restore", file, "--data", data, "--resume")
	return harness.StartOn(t, data)
}

var awaitingRestore = regexp.MustCompile("waiting for a restore")

// startAwaitingRestore starts three nodes that wait for a restore.
func startAwaitingRestore(t *testing.T, o harness.NodeOptions) *harness.Nodes {
	t.Helper()
	o.Manual, o.Args = true, append(o.Args, "--await-restore")
	c := harness.StartNodes(t, o)
	for _, n := range c.All {
		n.Start()
	}
	for _, n := range c.All {
		n.AwaitOutput(awaitingRestore)
	}
	return c
}

// Each round of a soak run takes and restores twenty backups.
func TestBackup_UnderLoadLosesNothing(t *testing.T) {
	backups := 4
	if harness.Soak(t) > 0 {
		backups = 20
	}
	for range harness.Rounds(t, 1, 1) {
		source, dir := harness.Start(t), t.TempDir()
		load := startSourceLoad(t, source)
		pending := make([][]string, backups)
		for i := range pending {
			pending[i] = load.backUp(filepath.Join(dir, strconv.Itoa(i)))
		}
		load.stop()
		source.Kill()
		for i := range pending {
			t.Run(strconv.Itoa(i), func(t *testing.T) {
				checkRestored(t, restoreNode(t, source, filepath.Join(dir, strconv.Itoa(i))), pending[i])
			})
		}
	}
}

// The second backup begins right after a node has been killed, while streams and shards fail over.
func TestRestore_MovesMeshFromOneNodeToThreeAndBack(t *testing.T) {
	source, file := harness.Start(t, "--shards", "3"), filepath.Join(t.TempDir(), "backup")
	runOK(t, source, "webhook", "add", "kept", "http://127.0.0.1:9/", "--topic", "unused")
	load := startSourceLoad(t, source)
	pending := load.backUp(file)
	load.stop()
	source.Kill()

	c := startAwaitingRestore(t, harness.NodeOptions{})
	runOK(t, c.Mesh, "restore", file, "--resume")
	c.AwaitReady()
	wantOutput(t, runExpecting(t, c.Mesh, harness.ExitRefused, "restore", file), "already holds a mesh")
	wantThreeReplicas(t, c.Mesh)
	t.Run("three nodes", func(t *testing.T) { checkRestored(t, c.For(t), pending) }) // its workers stop with it

	load = startSourceLoad(t, c.Mesh)
	c.All[0].Kill()
	pending = load.backUp(file + "2")
	load.stop()
	for _, n := range c.Running() {
		n.Kill()
	}
	single := restoreNode(t, source, file+"2")
	checkRestored(t, single, pending)
	wantOutput(t, runOK(t, single, "webhook", "ls"), "kept")
	wantOutput(t, runOK(t, single, "mesh", "audit", "--action", "webhook"), "webhook=kept")
}

func TestRestore_SpreadsSingleNodeOverThreeRouters(t *testing.T) {
	source, file := harness.StartWithEnv(t, []string{harness.DefaultShards}), filepath.Join(t.TempDir(), "backup")
	runOK(t, source, "backup", file)
	source.Kill()

	c := startAwaitingRestore(t, harness.NodeOptions{})
	wantOutput(t, runExpecting(t, c.Mesh, harness.ExitUsage, "restore", file), "pass --shards 6")
	runOK(t, c.Mesh, "restore", file, "--shards", "6", "--resume")
	c.AwaitReady()
	awaitTwoShardsPerRouter(t, c)
}

func TestDefaultShards_SpreadOverThreeRouters(t *testing.T) {
	awaitTwoShardsPerRouter(t, harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Env = []string{harness.DefaultShards} }}))
}

func awaitTwoShardsPerRouter(t *testing.T, c *harness.Nodes) {
	t.Helper()
	owner := regexp.MustCompile(`(?m)^router .* yes +\d\d \d\d$`)
	harness.Await(t, "each router owns two shards", func() bool { return len(owner.FindAllString(c.Run("cluster", "status").Stdout, -1)) == 3 })
}

func wantThreeReplicas(t *testing.T, m *harness.Mesh) {
	t.Helper()
	js, _ := jetstream.New(jslogtest.Connect(t, m.URL))
	record, err := layout.Read(meshtest.Context(t), js.Conn())
	if err != nil || record.Replicas != 3 { // the services refuse a stream that differs from the record
		t.Fatalf("got mesh record %+v, %v; want 3 replicas", record, err)
	}
}

func TestRestore_RefusesDamagedFileAndUsedDirectory(t *testing.T) {
	t.Parallel()
	source, dir := harness.Start(t), t.TempDir()
	file, data := filepath.Join(dir, "backup"), filepath.Join(dir, "data")
	wantOutput(t, runOK(t, source, "backup", file), "external brokers")
	wantOutput(t, runOK(t, source, "restore", file, "--verify"), "is intact")
	wantOutput(t, runExpecting(t, source, harness.ExitRefused, "restore", file, "--data", source.Data), "is not empty")

	if err := os.Truncate(file, 100); err != nil {
		t.Fatal(err)
	}
	wantOutput(t, runExpecting(t, source, harness.ExitUsage, "restore", file, "--data", data), "truncated")
	if _, err := os.Stat(data); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("data directory after a refused restore: got %v, want it not to exist", err)
	}
}

func TestRestore_KeepsMeshSecuredWithItsUsers(t *testing.T) {
	t.Parallel()
	source, file := secured.Start(t), filepath.Join(t.TempDir(), "backup")
	operator := source.AddUser(t, "ops", wire.RoleOperator, wire.Restrictions{})
	config := filepath.Join(source.Dir, setup.ConfigFile)
	c := startAwaitingRestore(t, harness.NodeOptions{Secured: true, Args: []string{"--config", config}})
	as := func(u secured.User, url string, want int, args ...string) string {
		return runExpecting(t, c.Mesh, want, slices.Concat(args, []string{"--nats", url, "--nkey", u.Auth.NKey, "--tlsca", u.Auth.CA})...)
	}
	as(operator, source.NATS(), harness.ExitRefused, "backup", file)
	as(source.Admin, source.NATS(), harness.ExitOK, "backup", file)

	url := c.All[0].URL
	wantOutput(t, as(source.Admin, url, harness.ExitRefused, "restore", file), "role service")
	as(source.Service, url, harness.ExitOK, "restore", file)
	c.AwaitReady()
	wantOutput(t, as(operator, url, harness.ExitOK, "mesh", "audit", "--actor", setup.AdminUser), "backup.begin")
	as(operator, url, harness.ExitRefused, "mesh", "resume")
	as(source.Admin, url, harness.ExitOK, "mesh", "resume")

	data := filepath.Join(t.TempDir(), "data")
	runOK(t, c.Mesh, "restore", file, "--data", data)
	open := harness.Up(t, data)
	if code := open.Exit(harness.Timeout); code != harness.ExitRefused {
		t.Errorf("start without authentication: got exit code %d, want %d", code, harness.ExitRefused)
	}
	url = harness.Up(t, data, "--config", config).AwaitOutput(regexp.MustCompile(`tls://[^ ,]+`))[0]
	as(operator, url, harness.ExitOK, "queue", "ls")
}

// The test replaces the router's streams with older copies, as a restore of independent stream
// snapshots does. It removes the records of each stream's end, which such a restore does not have.
func TestStart_RefusesSnapshotsFromDifferentTimes(t *testing.T) {
	t.Parallel()
	m, older := harness.Start(t), t.TempDir()
	streams := filepath.Join(m.Data, "jetstream", "$G", "streams")
	runAndStop := func() {
		t.Run("traffic", func(t *testing.T) { checkRestored(t, m.For(t), nil) })
		m.Terminate()
		m.Exit(harness.Timeout)
	}
	runAndStop()
	err := os.CopyFS(older, os.DirFS(streams))
	m.Restart()
	runAndStop()
	routers, _ := filepath.Glob(filepath.Join(streams, "WAYBILL_ROUTER_*"))
	for _, dir := range routers {
		err = errors.Join(err, os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(filepath.Join(older, filepath.Base(dir)))))
	}
	err = errors.Join(err, os.RemoveAll(filepath.Join(streams, "KV_WAYBILL_LEASES")), os.Remove(filepath.Join(m.Data, "jetstream", "high-water.json")))
	if err != nil {
		t.Fatal(err)
	}

	for range 2 { // a refused start must not erase the evidence
		refused := harness.Up(t, m.Data)
		refused.AwaitOutput(regexp.MustCompile(`its log is older than that of (?s:.*)--accept-loss`))
		refused.Exit(harness.Timeout)
	}
	m.RestartWith("--accept-loss")
	m.Terminate()
	m.RestartWith()
	load := startBackupLoad(t, m, func(string) bool { return false })
	for n := range 3 * backupRoutes {
		load.mustPublish("after", n)
	}
	harness.Await(t, "all new messages are handled", func() bool { return len(load.unhandled(load.confirmedIDs())) == 0 })
}

// createDeadLetters creates n dead letters in a queue that then has no worker, and returns the id of the last one.
func createDeadLetters(t *testing.T, m *harness.Mesh, execution, route string, n int64) (id string) {
	t.Helper()
	c := m.Connect()
	w := harness.Work(t, c, execution, route, func(context.Context, *client.Delivery) error { return client.Reject(errors.New("invalid")) })
	for range n {
		id = harness.Publish(t, c, client.Queue(execution, route), "{}").MessageID
	}
	m.AwaitDead(execution, route, n)
	if err := errors.Join(w.Stop(t.Context()), c.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	return id
}

// startIncident pauses a queue, edits a dead letter, adds a schedule and starts a slow bulk discard. The
// returned function checks their state in a mesh that was restored from a later backup.
func startIncident(t *testing.T, m *harness.Mesh) (check func(restored *harness.Mesh)) {
	t.Helper()
	edited := createDeadLetters(t, m, "incident", "edited", 1)
	runOK(t, m, "dlq", "edit", edited, "--patch", `[{"op":"add","path":"/fixed","value":true}]`)
	runOK(t, m, "queue", "pause", "incident/edited")
	runOK(t, m, "schedule", "add", "probe", "* * * * * *", "--topic", "probes")
	createDeadLetters(t, m, "incident", "discarded", 3)
	task := m.StartTask(wire.TaskDiscard, wire.TaskStartRequest{Selector: wire.DLQSelector{Queue: "/queue/incident/discarded"}, Rate: 0.001})
	m.AwaitTask(task.ID, func(now wire.Task) bool { return now.Done == 1 })
	return func(restored *harness.Mesh) {
		t.Helper()
		if got := restored.DeadLetter(edited); string(got.Payload) != `{"fixed":true}` || string(got.OriginalPayload) != "{}" || got.Edits != 1 {
			t.Errorf("got %+v, want the edited dead letter with its original payload", got)
		}
		wantOutput(t, runOK(t, restored, "queue", "pause", "incident/edited"), "already paused")
		since := time.Now()
		harness.Await(t, "the restored schedule publishes", func() bool {
			var page wire.SchedulesPage
			err := json.Unmarshal([]byte(restored.Get("/api/v1/schedules")), &page)
			return err == nil && len(page.Schedules) == 1 && page.Schedules[0].LastRun.After(since)
		})
		if got := restored.AwaitTask(task.ID, func(wire.Task) bool { return true }); got.State != wire.TaskPaused {
			t.Errorf("got %+v, want a paused task", got)
		}
		wantOutput(t, runOK(t, restored, "task", "show", task.ID), "restored from a backup")
		if got := len(restored.DeadLetters("/queue/incident/discarded")); got != 2 {
			t.Errorf("got %d dead letters that the task has not discarded, want 2", got)
		}
	}
}

// A restored shard assigns the keys of the messages that came after the backup again. A worker that
// remembers those messages must still run the new ones. The test also checks the state of the incident tools.
func TestRestore_DeliversToWorkerThatOutlivedIt(t *testing.T) {
	t.Parallel()
	m, file := harness.Start(t), filepath.Join(t.TempDir(), "backup")
	c, handled := m.Connect(), make(chan string, 1000)
	harness.Work(t, c, "run", "route", func(_ context.Context, d *client.Delivery) error {
		handled <- string(d.Data)
		return nil
	})
	exchange := func(prefix string) {
		for n := range 20 {
			body := fmt.Sprint(prefix, n)
			if _, err := c.Publish(t.Context(), client.Queue("run", "route"), []byte(body)); err != nil {
				t.Fatal(err)
			}
			for harness.Receive(t, body, handled) != body {
			}
		}
	}
	checkIncident := startIncident(t, m)
	runOK(t, m, "backup", file)
	exchange("before")
	m.Kill()
	if err := os.RemoveAll(m.Data); err != nil {
		t.Fatal(err)
	}
	runOK(t, m, "restore", file, "--data", m.Data)
	m.Restart()
	runOK(t, m, "mesh", "resume")
	exchange("after")
	checkIncident(m)
}
