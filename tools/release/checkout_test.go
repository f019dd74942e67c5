//go:build integration

package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a command in dir and returns its standard output.
func run(t *testing.T, dir string, env []string, name string, args ...string) string {
	t.Helper()
	out, err := output(t.Context(), dir, env, name, args...)
	must(t, err)
	return out
}

func runGit(t *testing.T, dir string, args ...string) string {
	t.Helper()
	out, err := git(t.Context(), dir, args...)
	must(t, err)
	return out
}

func writeFile(t *testing.T, name, text string) {
	t.Helper()
	must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)))
}

// newCheckout returns a repository without tags or a remote. Its only commit holds the files of the
// working tree, including uncommitted changes.
func newCheckout(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	source, err := filepath.Abs(root)
	must(t, err)
	files := runGit(t, source, "-c", "safe.directory="+source, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	for name := range strings.SplitSeq(strings.TrimSuffix(files, "\x00"), "\x00") {
		text, err := os.ReadFile(filepath.Join(source, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted in the working tree
		}
		must(t, err)
		writeFile(t, filepath.Join(dir, name), string(text))
	}
	runGit(t, dir, "init", "--quiet")
	commitAll(t, dir)
	return dir
}

func commitAll(t *testing.T, dir string) {
	t.Helper()
	runGit(t, dir, "add", "--all", "--force")
	runGit(t, dir, "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "gc.auto=0", "-c", "maintenance.auto=false",
		"commit", "--quiet", "--no-gpg-sign", "--message=test")
}

// prepare runs the part of a release that prepares the modules.
func prepare(t *testing.T, checkout, version, service string) (*stage, error) {
	t.Helper()
	p, err := newPlan(checkout, version, service)
	must(t, err)
	s := &stage{plan: p, source: t.TempDir(), dist: t.TempDir()}
	err = s.prepareModules(t.Context(), checkout)
	return s, err
}

// repositoryState describes the refs, objects and files of a repository, apart from ignored files.
func repositoryState(t *testing.T, dir string) string {
	t.Helper()
	return runGit(t, dir, "show-ref", "--head") + runGit(t, dir, "count-objects") + runGit(t, dir, "status", "--porcelain")
}
