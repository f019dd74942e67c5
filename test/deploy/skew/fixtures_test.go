//go:build integration

package skew_test

import (
	"bytes"
	"io/fs"
	"os"
	"testing"

	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// The tests that own these files check that the working tree still reads each of them without loss.
func TestFixtures_AreAppendOnly(t *testing.T) {
	exported, err := baseline.Export(t.Context())
	must(t, err)
	released := os.DirFS(exported)
	for _, dir := range []string{"pkg/protocol/testdata/wire", "internal/storage/ledger/testdata/v1"} {
		must(t, fs.WalkDir(released, dir, func(name string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			want, err := fs.ReadFile(released, name)
			must(t, err)
			if got, err := os.ReadFile(repo.Path(name)); err != nil {
				t.Errorf("%s is part of the baseline and must not be removed: %v", name, err)
			} else if !bytes.Equal(got, want) {
				t.Errorf("%s is part of the baseline and must not change; add a new file instead. Got:\n%q\nwant:\n%q", name, got, want)
			}
			return nil
		}))
	}
}
