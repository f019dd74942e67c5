//go:build integration

package skew_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// The test follows the upgrade path that the refusal names.
func TestSavedData_OfLevel4IsRefusedUntilFinalized(t *testing.T) {
	dir, _ := unpack(t, level4Data)
	data, backup := filepath.Join(dir, "data"), filepath.Join(t.TempDir(), "level4.tar.zst")
	release, err := baseline.Read()
	must(t, err)
	requireUpgradePath := func(code int, output string) {
		t.Helper()
		if want := fmt.Sprintf("%s (commit %.8s)", release.Version, release.Commit); code <= 0 || !strings.Contains(output, want) {
			t.Errorf("got exit code %d, want a refusal that names %s:\n%s", code, want, output)
		}
	}
	before := describeFiles(t, data)
	p := harness.Current.Up(t, data, "--config", filepath.Join(dir, "waybill.yaml"))
	requireUpgradePath(p.Exit(harness.Timeout), p.Output())
	if after := describeFiles(t, data); !maps.Equal(after, before) {
		t.Errorf("the refused start changed the data directory: got %v, want %v", after, before)
	}

	old := harness.Baseline(t)
	url, process := startSecured(t, old, dir, "--audit-retention", "876000h")
	run(t, old, url, "backup", backup)
	target := t.TempDir()
	result := harness.Current.Run(t, "", "restore", backup, "--data", target)
	requireUpgradePath(result.Code, result.Stderr)
	if files, err := os.ReadDir(target); err != nil || len(files) > 0 {
		t.Errorf("got %v and %v after the refused restore, want an empty directory", files, err)
	}

	run(t, old, url, "mesh", "upgrade", "finalize")
	terminate(t, process)
	checkSavedData(t, dir)
}

// restoreUpgraded restores the backup of a finalized mesh that holds records of format level 2, for startSecured.
// testdata/upgraded.sh lists them.
func restoreUpgraded(t *testing.T, backup string, flags ...string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/upgraded")))
	for _, name := range []string{"admin.nk", "worker.nk", "users.json"} {
		must(t, os.Chmod(filepath.Join(dir, name), 0o600))
	}
	run(t, harness.Current, "", append([]string{"restore", filepath.Join(dir, backup), "--data", filepath.Join(dir, "data")}, flags...)...)
	return dir
}

func TestSavedData_RestoresUpgradedBackup(t *testing.T) {
	dir := restoreUpgraded(t, "mesh.tar.zst")
	url, _ := startSecured(t, harness.Current, dir)
	checkUpgraded(t, url, dir)
}

// The backup's Redis server held no messages. It does not run, so the test retires it.
func TestSavedData_ReshardsUpgradedBackupWithRemoteBroker(t *testing.T) {
	dir := restoreUpgraded(t, "remote-broker.tar.zst", "--shards", "2")
	change := filepath.Join(dir, "change.yaml")
	must(t, os.WriteFile(change, []byte("brokers: {events: {state: draining}}\nroutes: []\n"), 0o600))
	expect(t, harness.Current, "", "/topic/live.**", "config", "apply", change, "--data", filepath.Join(dir, "data"))
	url, _ := startSecured(t, harness.Current, dir)
	run(t, harness.Current, url, "broker", "retire", "events", "--force")
	checkUpgraded(t, url, dir)
}

func checkUpgraded(t *testing.T, url, dir string) {
	t.Helper()
	output := func(command string) string {
		result := harness.Current.Run(t, url, strings.Fields(command)...)
		return strings.Join(strings.Fields(result.Stdout+result.Stderr), " ")
	}
	for _, c := range []struct{ command, want string }{
		{"config show", "activation_timeout_ms: 12345"},
		{"user ls", "tenant producer"},
		{"user limits worker", "queues 7"},
		{"webhook show hook", "rate limit 5/1s.* max retries 9 backoff jitter equal"},
		{"schedule ls", "yearly @yearly"},
		{"execution ls", "closed closed"}, //nolint:dupword // an execution and its state
		{"execution ls", "saved open"},
		{"task ls", "redrive completed"},
		{"mesh audit", "dlq.edit"},
		{"queue show saved/fifo", "type fifo.* rate limit 900/1s group rate limit 800/1s.* max retries 7 backoff 250ms backoff type linear backoff max 9s backoff jitter full"},
		{"queue show */everywhere", "type fifo.* max retries 11"},
		{"queue show turns", "group field session.* queue concurrency 4 timeout 45s max retries 6"},
		{"queue show urgent", "2 ready.* max priority 5 priority field rank"},
		{"queue show orders::observer:worker:billing", "type fifo serial true.* delay 1ms.* retention forever"},
		{"queue show orders::observer:worker:keyed", "type fifo group field key"},
		{"queue show saved/blocked", "1 blocked"},
		{"pub queue saved/unique again --unique-key key", "nothing was stored"},
		{"pub queue closed/ready late", "EXECUTION_CLOSED"},
		{"pub topic orders event-3", "3 subscribers"},
		{"queue resume saved/paused", "^resumed"},
		{"dlq redrive --all", "redrove 2 dead letters"},
		{"message delayed release --all", "released"}, // the retry becomes due by itself after a year
	} {
		if got := output(c.command); !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%s: got %q, want a match of %q", c.command, got, c.want)
		}
	}
	consumeSavedData(t, url, dir, map[string][]string{
		"dead": {`{"n":2}`}, "priority": {"high", "low"}, "blocked": {"blocked-1 g", "blocked-2 g"},
		"unique": {"unique"}, "expiring": {"expiring"}, "paused": {"paused"}, "retried": {"retried"}, "redriven": {"redriven"},
	})
	run(t, harness.Current, url, "mesh", "reconcile")
}
