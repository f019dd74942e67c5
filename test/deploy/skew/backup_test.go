//go:build integration

package skew_test

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestSavedData_OfAnUnsupportedLevelIsRefusedUnchanged(t *testing.T) {
	dir, _ := unpack(t, "testdata/level1-data.tar.gz")
	data := filepath.Join(dir, "data")
	before := describeFiles(t, data)
	p := harness.Current.Up(t, data, "--config", filepath.Join(dir, "waybill.yaml"))
	if code := p.Exit(harness.Timeout); code <= 0 || !strings.Contains(p.Output(), "waybill restore") {
		t.Errorf("got exit code %d, want a refusal that points to waybill restore:\n%s", code, p.Output())
	}
	if after := describeFiles(t, data); !maps.Equal(after, before) {
		t.Errorf("the refused start changed the data directory: got %v, want %v", after, before)
	}
}

// restoreLevel2 restores a backup that testdata/level2.sh has written, for startSecured.
func restoreLevel2(t *testing.T, backup string, flags ...string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/level2")))
	for _, name := range []string{"admin.nk", "worker.nk", "users.json"} {
		must(t, os.Chmod(filepath.Join(dir, name), 0o600))
	}
	run(t, harness.Current, "", append([]string{"restore", filepath.Join(dir, backup), "--data", filepath.Join(dir, "data")}, flags...)...)
	return dir
}

func TestSavedData_RestoresLevel2Backup(t *testing.T) {
	dir := restoreLevel2(t, "mesh.tar.zst")
	url, _ := startSecured(t, harness.Current, dir)
	checkLevel2(t, url, dir)
}

// The backup's Redis server held no messages. It does not run, so the test retires it.
func TestSavedData_ReshardsLevel2BackupWithRemoteBroker(t *testing.T) {
	dir := restoreLevel2(t, "remote-broker.tar.zst", "--shards", "2")
	change := filepath.Join(dir, "change.yaml")
	must(t, os.WriteFile(change, []byte("brokers: {events: {state: draining}}\nroutes: []\n"), 0o600))
	expect(t, harness.Current, "", "/topic/live.**", "config", "apply", change, "--data", filepath.Join(dir, "data"))
	url, _ := startSecured(t, harness.Current, dir)
	run(t, harness.Current, url, "broker", "retire", "events", "--force")
	checkLevel2(t, url, dir)
}

func checkLevel2(t *testing.T, url, dir string) {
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
