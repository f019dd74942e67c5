//go:build integration

package skew_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestSavedData_RestoresAndReshardsBackup(t *testing.T) {
	dir, _ := unpack(t)
	data, backup := filepath.Join(dir, "data"), filepath.Join(t.TempDir(), "backup.tar.zst")
	old := harness.Baseline(t)
	url, process := startSecured(t, old, dir, "--audit-retention", "876000h")
	run(t, old, url, "backup", backup)
	terminate(t, process)

	must(t, os.RemoveAll(data))
	run(t, harness.Current, "", "restore", backup, "--data", data, "--shards", "3")
	file := filepath.Join(dir, "waybill.yaml")
	config, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, bytes.Replace(config, []byte("shards: 2"), []byte("shards: 3"), 1), 0o600))
	checkSavedData(t, dir)
}
