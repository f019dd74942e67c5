//go:build integration

package polyglot_test

import (
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/tools/baseline"
)

// exportFirstRelease returns a directory with the files of 0.4.0. They come from git, so nothing can have adapted them to
// the working tree. Unlike the baseline, this release never changes.
func exportFirstRelease(t *testing.T) string {
	t.Helper()
	release, err := baseline.Read()
	if err != nil {
		t.Fatal(err)
	}
	release.Version, release.Commit = "0.4.0", "56ea1fa20fe2145f27fd4e5c44799e4927101cae"
	dir, err := release.Export(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// The release's pages install the working tree's SDKs, and start its mesh.
func TestReleasedTutorials_WorkUnedited(t *testing.T) {
	t.Parallel()
	followPages(t, readTutorials(t, exportFirstRelease(t)))
}

// The release's own test runs its example, with the working tree's SDK, mesh and relay.
func TestReleasedImport_WorksUnedited(t *testing.T) {
	t.Parallel()
	run := installPythonSDK(t, importPackages, startPostgres(t)...)
	run(t, "pytest", filepath.Join(exportFirstRelease(t), "sdk", "python", "tests", "integration", "test_import.py"))
}
