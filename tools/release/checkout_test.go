//go:build integration

package main

import (
	"errors"
	"os"
	"path/filepath"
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

// prepare runs the part of a release that prepares and tags the modules.
func prepare(t *testing.T, checkout, version, service string) *stage {
	t.Helper()
	p, err := newPlan(checkout, version, service)
	must(t, err)
	s := &stage{plan: p, source: t.TempDir(), dist: t.TempDir()}
	must(t, s.prepareModules(t.Context(), checkout))
	must(t, s.commitRelease(t.Context()))
	must(t, s.bundleTags(t.Context()))
	return s
}

// repositoryState describes the refs, objects and files of a repository, apart from ignored files.
func repositoryState(t *testing.T, dir string) string {
	t.Helper()
	return runGit(t, dir, "show-ref", "--head") + runGit(t, dir, "count-objects") + runGit(t, dir, "status", "--porcelain")
}
