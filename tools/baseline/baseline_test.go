package baseline_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/baseline"
)

func git(t *testing.T, args ...string) string {
	t.Helper()
	options := []string{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"}
	out, err := exec.Command("git", append(options, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("git %v: %v\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// enterRepository changes to a new repository with two commits, of which the first is the baseline.
// It also selects an empty cache directory.
func enterRepository(t *testing.T) (dir string) {
	t.Helper()
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir()) // macOS ignores XDG_CACHE_HOME
	dir = t.TempDir()
	t.Chdir(dir)
	git(t, "init")
	write(t, "file", "old")
	git(t, "add", ".")
	git(t, "commit", "-m", "old")
	write(t, "file", "new")
	write(t, "BASELINE", "0.1.0-dev.1 "+git(t, "rev-parse", "HEAD")+"\n")
	git(t, "add", ".")
	git(t, "commit", "-m", "new")
	return dir
}

func TestExport_ReturnsFilesOfCommit(t *testing.T) {
	enterRepository(t)
	for range 2 { // the second call finds the directory
		dir, err := baseline.Export(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(filepath.Join(dir, "file")); string(got) != "old" {
			t.Errorf("got %q, %v, want old", got, err)
		}
	}
}

func TestExport_ShallowCloneNamesRemedy(t *testing.T) {
	origin := enterRepository(t)
	t.Chdir(t.TempDir())
	git(t, "clone", "--depth=1", "file://"+origin, ".")
	if _, err := baseline.Export(t.Context()); err == nil || !strings.Contains(err.Error(), "git fetch --unshallow") {
		t.Fatalf("got %v, want an error that names git fetch --unshallow", err)
	}
	git(t, "fetch", "--unshallow")
	if _, err := baseline.Export(t.Context()); err != nil {
		t.Errorf("got %v after the remedy, want no error", err)
	}
}

func TestRead_RejectsTagInPlaceOfCommit(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "BASELINE", "0.1.0 v0.1.0\n")
	if r, err := baseline.Read(); err == nil {
		t.Errorf("got %+v, want an error", r)
	}
}
