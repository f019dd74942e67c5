package releasetest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/toolcache"
)

const (
	repository = "github.com/waybill-mq/waybill"
	// testVersion starts every version that the tests put into the user's module cache.
	testVersion = "0.0.0-test"
)

// Version returns the version under which a test releases a checkout. The go command assumes that a version never
// changes, so each tree has its own.
func Version(t *testing.T, checkout string) string {
	t.Helper()
	return testVersion + ".g" + git(t, checkout, "rev-parse", "--short=12", "HEAD^{tree}")
}

// UseModuleCache returns environment variables with which the go command may download a result of [Version].
//
// The go command must use the user's module cache, because the build cache identifies a compiled dependency by its
// directory. UseModuleCache therefore removes the test's versions from that cache, now and when the test ends. In the
// meantime, other callers wait.
func UseModuleCache(t *testing.T) []string {
	t.Helper()
	locks, err := toolcache.Install("release-locks", nil, func(dir string) error { return os.Mkdir(dir, 0o755) })
	must(t, err)
	lock, err := toolcache.Lock(filepath.Join(locks, "modcache"))
	must(t, err)
	modCache := run(t, "go", "env", "GOMODCACHE")
	purge := func() error {
		owner := filepath.Dir(repository)
		return errors.Join(
			removeTestVersions(filepath.Join(modCache, owner)),
			removeTestVersions(filepath.Join(modCache, "cache", "download", owner)),
			removeClone(filepath.Join(modCache, "cache", "vcs")),
		)
	}
	t.Cleanup(func() { must(t, errors.Join(purge(), lock.Close())) })
	must(t, purge()) // an earlier run may have been killed
	// Waybill compiles faster without optimization and debug information. The dependencies keep their default
	// flags, so they come from the build cache.
	return []string{"GOSUMDB=off", "GOFLAGS=-buildvcs=false -modcacherw '-gcflags=" + repository + "/...=-N -l -dwarf=false'"}
}

// removeClone removes the go command's clone of the repository, which keeps the tags of an installation from git.
// Each clone in dir has a file NAME.info with its URL.
func removeClone(dir string) error {
	infos, err := filepath.Glob(filepath.Join(dir, "*.info"))
	for _, name := range infos {
		info, readErr := os.ReadFile(name)
		err = errors.Join(err, readErr)
		if strings.HasSuffix(strings.TrimSpace(string(info)), "://"+repository) {
			err = errors.Join(err, os.RemoveAll(strings.TrimSuffix(name, ".info")), os.Remove(name))
		}
	}
	return err
}

// removeTestVersions removes every trace of testVersion from a directory of the module cache.
func removeTestVersions(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		name := filepath.Join(dir, entry.Name())
		switch {
		case strings.Contains(entry.Name(), "v"+testVersion):
			err = errors.Join(err, os.RemoveAll(name))
		case entry.Name() == "list":
			err = errors.Join(err, removeTestLines(name))
		case entry.IsDir() && strings.LastIndex(entry.Name(), "@") <= 0: // not the files of another version
			err = errors.Join(err, removeTestVersions(name))
		}
	}
	_ = os.Remove(dir) // succeeds only if the directory is empty
	return err
}

func removeTestLines(name string) error {
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(string(text))), func(line string) bool { return strings.Contains(line, testVersion) })
	if len(lines) == 0 {
		return os.Remove(name)
	}
	return os.WriteFile(name, []byte(strings.Join(lines, "")), 0o644)
}
