//go:build integration

package skew_test

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"slices"
	"strings"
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
	if release.Version == "0.2.0" {
		requireFixturesOf020(t)
		return
	}
	source := wiretest.File(wiretest.Unreleased)
	requireFixtureFile(t, wiretest.File(release.Version), baselineFiles(t, source)[source])
}

// requireFixturesOf020 checks the wire fixtures of version 0.2.0, whose commit has a file for each of them.
func requireFixturesOf020(t *testing.T) {
	t.Helper()
	const dir = "pkg/protocol/testdata/wire"
	fixtures := wiretest.Load(t)
	for name, text := range baselineFiles(t, dir) {
		var want bytes.Buffer
		must(t, json.Compact(&want, text))
		typeName, _, _ := strings.Cut(strings.TrimPrefix(name, dir+"/"), ".")
		if !slices.ContainsFunc(fixtures[typeName], func(f wiretest.Fixture) bool {
			return f.Release == "0.2.0" && bytes.Equal(f.Document, want.Bytes()) &&
				(f.Variant == "" || strings.HasSuffix(name, "."+f.Variant+".json"))
		}) {
			t.Errorf("%s lacks the baseline's fixture %s: %s", wiretest.File("0.2.0"), name, &want)
		}
	}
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
