//go:build integration

package skew_test

import (
	"bytes"
	"io/fs"
	"os"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// The tests that own the fixtures check that the working tree still reads each of them without loss.
func TestFixtures_AreAppendOnly(t *testing.T) {
	release, err := baseline.Read()
	must(t, err)
	for name, want := range baselineFiles(t, "internal/storage/ledger/testdata/v1") {
		requireFixtureFile(t, name, want)
	}
	source := wiretest.File(wiretest.Unreleased)
	requireFixtureFile(t, wiretest.File(release.Version), baselineFiles(t, source)[source])
}

func requireFixtureFile(t *testing.T, name string, want []byte) {
	t.Helper()
	if got, err := os.ReadFile(repo.Path(name)); err != nil {
		t.Errorf("%s is part of the baseline and must not be removed: %v", name, err)
	} else if !bytes.Equal(got, want) {
		t.Errorf("%s is part of the baseline and must not change: restore it, and add a new fixture instead", name)
	}
}

// baselineFiles returns the contents of the baseline's files at or below root, by path.
func baselineFiles(t *testing.T, root string) map[string][]byte {
	t.Helper()
	exported, err := baseline.Export(t.Context())
	must(t, err)
	released, files := os.DirFS(exported), make(map[string][]byte)
	must(t, fs.WalkDir(released, root, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files[name], err = fs.ReadFile(released, name)
		}
		return err
	}))
	return files
}
