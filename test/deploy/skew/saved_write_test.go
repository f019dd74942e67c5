//go:build integration

package skew_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/test/deploy/skew/backlog"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// The saved subscribers of the topic "orders", and the secret of the saved webhook.
const (
	offlineObserver = "orders::observer:worker:billing"
	offlineGroup    = "orders::@mailers"
	orphan          = "orders::observer:worker:audit"
	webhookSecret   = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
)

const backlogDir = "test/deploy/skew/backlog"

// saveBaseline writes the archive of the baseline's format level with the baseline's programs and SDK, unless that level
// has one. Level 6 has, so the baseline supports all state that this function adds.
func saveBaseline(t *testing.T) {
	t.Helper()
	release, err := baseline.Read()
	must(t, err)
	old := harness.Baseline(t)
	m := newSavedMesh(t, old, t.TempDir())
	site := t.TempDir()
	m.do("init --dir", site)
	for _, name := range []string{"users.json", "admin.nk"} { // without certificates, which would expire
		must(t, os.Rename(filepath.Join(site, name), filepath.Join(m.dir, name)))
	}
	start := func(config string) {
		must(t, os.WriteFile(filepath.Join(m.dir, "waybill.yaml"), []byte("auth: {users_file: users.json}\n"+config), 0o600))
		m.start("--shards=2", "--webhook-allow=127.0.0.2")
	}
	start(historyLimits)
	archive := archiveOf(m.level())
	if _, err := os.Stat(archive); err == nil {
		t.Logf("keeping %s, because saved data is never replaced", archive)
		return
	}

	m.do("user add worker --role worker")
	m.do("user add restricted --role producer --application other")
	m.do("user add removed --role producer")
	m.do("user rm removed")
	seven := &level7Saver{savedMesh: m, filler: old.ProgramWithSDK(t, backlogDir, "level7")}
	seven.addHistory(filepath.Join(site, "service.nk"))
	terminate(t, m.process)
	start("")
	finishedJob := m.output(exec.CommandContext(t.Context(), old.ProgramWithSDK(t, backlogDir, "backlog"), m.url, m.key("worker")))
	m.do("queue define saved.echo --queue-concurrency 7")
	tick := m.addSchedules()
	m.addWebhook()
	m.addSubscribers()
	worker := seven.addWork(tick)
	m.do("backup", backupFile)
	seven.requireHeldEnding()
	terminate(t, m.process)
	if worker.Ended() {
		t.Fatal("got an exit of the worker, want it to run a handler until the mesh has stopped")
	}
	worker.Kill()

	text, err := json.Marshal(manifest{Commit: release.Commit, SavedAt: time.Now().UTC(), Tick: tick, FinishedJob: finishedJob, Level7: seven.level7Manifest})
	must(t, err)
	must(t, os.WriteFile(filepath.Join(m.dir, manifestFile), text, 0o600))
	must(t, pack(m.dir, archive))
}

// addSchedules adds two daily schedules, and returns their first tick.
func (m *savedMesh) addSchedules() time.Time {
	tick := time.Now().UTC().Add(backlog.Later).Truncate(time.Minute)
	daily := fmt.Sprintf("%d %d * * *", tick.Minute(), tick.Hour())
	m.do("schedule add --queue saved.echo --function saved.echo job", daily, `{"text": "tick"}`)
	m.do("schedule add --start saved.square run", daily, `{"n": 9}`)
	return tick
}

// addWebhook adds a webhook with one message. Its queue is paused, so that the URL is never called.
func (m *savedMesh) addWebhook() {
	m.do(`pub queue hooks/invoice {"invoice":1}`)
	m.do("queue pause hooks/invoice")
	m.do("webhook add invoices http://127.0.0.2/ --queue hooks/invoice --secret", webhookSecret)
}

// addSubscribers leaves two offline subscribers with event-1 and event-2, and an orphan that has missed event-2.
func (m *savedMesh) addSubscribers() {
	var subscribers []*harness.Process
	for _, flags := range []string{"--id=billing --retention=24h", "--consumer-group=mailers --retention=forever", "--id=audit --retention=5s"} {
		subscribers = append(subscribers, harness.Program(m.t, flags, m.command("worker", "observe orders --concurrency=0 "+flags)))
	}
	harness.Await(m.t, "the subscribers are bound", func() bool { return len(m.observerStates()) == len(subscribers) })
	m.do("pub topic orders event-1")
	terminate(m.t, subscribers...)
	harness.Await(m.t, "the retention has expired", func() bool { return m.observerStates()[orphan] == wire.ObserverOrphan })
	m.do("pub topic orders event-2")
}
