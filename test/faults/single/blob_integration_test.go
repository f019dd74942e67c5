//go:build integration

package single_test

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestBlobPrune_KeepsEveryReferencedBlob(t *testing.T) {
	t.Parallel()
	m, dir := harness.Start(t), t.TempDir()
	run := func(m *harness.Mesh, code int, want string, args ...string) {
		t.Helper()
		if r := m.Run(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, want) {
			t.Fatalf("waybill %v: got %+v, want exit code %d and %q", args, r, code, want)
		}
	}
	var names []string
	newBlob := func() (reference string) {
		name := fmt.Sprintf("%064x", len(names))
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, time.Time{}, time.Now().AddDate(0, 0, -40)); err != nil {
			t.Fatal(err)
		}
		names = append(names, name)
		return `{"$waybill_blob":{"sha256":"` + name + `","size":70000}}`
	}
	run(m, 0, "", "pub", "queue", "e/ready", newBlob())
	run(m, 0, "", "pub", "queue", "e/delayed", newBlob(), "--delay", "1080h")
	run(m, 0, "", "execution", "start", "r", newBlob(), "--id", "run")
	run(m, 0, "", "schedule", "add", "yearly", "0 0 29 2 *", newBlob(), "--queue", "e/ticks")
	referenced := slices.Clone(names)
	newBlob()

	run(m, 0, strings.Join(referenced, "\n")+"\n", "mesh", "blob", "referenced")
	run(m, harness.ExitUsage, "at least 24h", "mesh", "blob", "prune", dir, "--older-than", "1h")
	file, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
	run(m, 0, "", "backup", file)
	run(harness.Start(t), 0, "would delete 1 blobs", "mesh", "blob", "prune", dir, "--backup", file, "--dry-run")
	run(m, 0, "", "restore", file, "--data", data)
	drill := harness.StartOn(t, data)
	run(drill, harness.ExitRefused, "paused copy", "mesh", "blob", "prune", dir)
	broker := httptest.NewServer(nil) // a paused mesh does not connect to it
	defer broker.Close()
	run(drill, 0, "", "config", "apply", harness.WriteConfig(t, fmt.Sprintf(`brokers: {old: {name: rabbitmq, config: {amqp_url: "amqp://%s"}}}`, broker.Listener.Addr())))
	drill.Terminate()
	drill.Restart()
	run(drill, harness.ExitRefused, "broker old may hold messages", "mesh", "blob", "prune", dir)

	run(m, 0, "deleted 1 blobs", "mesh", "blob", "prune", dir)
	for i, name := range names {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != (i < len(referenced)) {
			t.Errorf("blob %d: got the error %v, want only the unreferenced blob to be missing", i, err)
		}
	}
}
