//go:build integration

package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/release/releasetest"
)

// programs maps the name of each released program to its package, without modulePrefix.
var programs = map[string]string{
	"waybill":          "cmd/waybill",
	"waybill-dlq":      "services/dlq/cmd/waybill-dlq",
	"waybill-gateway":  "services/gateway/cmd/waybill-gateway",
	"waybill-registry": "services/registry/cmd/waybill-registry",
	"waybill-retry":    "services/retry/cmd/waybill-retry",
	"waybill-router":   "services/router/cmd/waybill-router",
}

func TestModules_WorkOutsideRepository(t *testing.T) {
	s, env := serveModules(t, "")
	t.Run("Tidy", func(t *testing.T) { checkTidy(t, s, env) })
	for name, pkg := range programs {
		t.Run("Install/"+name, func(t *testing.T) {
			dir := t.TempDir()
			run(t, dir, append(slices.Clip(env), "GOBIN="+dir), "go", "install", "-ldflags=-s -w", modulePrefix+pkg+"@latest")
			checkVersion(t, filepath.Join(dir, name), s.version)
		})
	}
	for _, c := range []struct{ name, pkg, want string }{
		{"sdk", "pkg/client", "canceled: true"},
		{"embed", "cmd/waybill/up", `"version":"` + s.version + `"`},
	} {
		t.Run("Get/"+c.name, func(t *testing.T) {
			dir := t.TempDir()
			run(t, dir, env, "go", "mod", "init", "example.com/user")
			run(t, dir, env, "go", "get", modulePrefix+c.pkg)
			must(t, os.CopyFS(dir, os.DirFS(filepath.Join("testdata", c.name))))
			if got := run(t, dir, env, "go", "run", "."); !strings.Contains(got, c.want) {
				t.Errorf("got output %q, want it to contain %q", got, c.want)
			}
		})
	}
}

func TestModules_ServiceAloneNeedsNoOtherRelease(t *testing.T) {
	s, env := serveModules(t, "retry")
	checkTidy(t, s, env)
	// With -n, go downloads the modules and resolves every package, but compiles nothing.
	run(t, t.TempDir(), env, "go", "install", "-n", modulePrefix+programs["waybill-retry"]+"@v"+s.version)
}

// The go command computes a module's checksum from its tag. It must match the prepared go.sum files.
func TestTags_ResolveToPreparedModules(t *testing.T) {
	t.Parallel()
	checkout, origin := releasetest.NewCheckout(t, root), t.TempDir()
	before := repositoryState(t, checkout)
	s := prepare(t, checkout, "0.1.0", "")
	if got := repositoryState(t, checkout); got != before {
		t.Errorf("the release changed the repository: got\n%s\nwant\n%s", got, before)
	}
	runGit(t, origin, "init", "--quiet", "--bare")
	// This is the command that releasing.md and the release workflow use.
	run(t, checkout, nil, "sh", "-ec", `git bundle unbundle "$0"/tags.bundle | tr ' ' ':' | xargs git push --atomic "$1"`, s.dist, origin)
	if got, want := runGit(t, origin, "rev-parse", "pkg/v0.1.0^"), runGit(t, checkout, "rev-parse", "HEAD"); got != want {
		t.Errorf("got the parent commit %s, want %s", got, want)
	}
	env := []string{
		"GOPROXY=direct", "GOSUMDB=off", "GOWORK=off", "GOFLAGS=-modcacherw", "GOMODCACHE=" + t.TempDir(), "GIT_ALLOW_PROTOCOL=file",
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://" + origin + ".insteadOf", "GIT_CONFIG_VALUE_0=https://" + strings.TrimSuffix(modulePrefix, "/"),
	}
	for _, m := range s.modules {
		got := run(t, t.TempDir(), env, "go", "mod", "download", "-json", m.String())
		for _, line := range s.prepared[m.Path].sums {
			if want := strings.Fields(line)[2]; !strings.Contains(got, want) {
				t.Errorf("%s: got %s, want the checksum %s", m, got, want)
			}
		}
	}
}

func TestRelease_RefusesUnreleasableCheckout(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, goMod, want string
		isCommitted       bool
	}{
		{"dirty", "", "uncommitted changes", false},
		{"replace", "replace example.com/a => ../a", "replaces example.com/a", true},
		{"sibling", "require " + modulePrefix + "test v0.0.0", "requires " + modulePrefix + "test", true},
	} {
		dir := t.TempDir()
		runGit(t, dir, "init", "--quiet")
		writeFile(t, filepath.Join(dir, "dist", "previous"), "")
		writeFile(t, filepath.Join(dir, "services", "router", "go.mod"), "")
		writeFile(t, filepath.Join(dir, "pkg", "go.mod"), "module "+modulePrefix+"pkg\n"+c.goMod+"\n")
		if c.isCommitted {
			releasetest.CommitAll(t, dir)
		}
		if err := release(t.Context(), dir, "0.1.0", "", true, io.Discard); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an error containing %q", c.name, err, c.want)
		}
		if _, err := os.Stat(filepath.Join(dir, "dist", "previous")); err != nil {
			t.Errorf("%s: got %v, want dist/ unchanged", c.name, err)
		}
	}
}

func checkVersion(t *testing.T, program, want string) {
	t.Helper()
	got := run(t, ".", nil, program, "--version")
	if got != want && !strings.HasPrefix(got, "waybill "+want+",") {
		t.Errorf("%s --version: got %q, want %s", program, got, want)
	}
}

// checkTidy lets the go command verify each prepared go.mod and go.sum.
func checkTidy(t *testing.T, s *stage, env []string) {
	t.Helper()
	for _, m := range s.modules {
		run(t, filepath.Join(s.source, moduleDir(m)), env, "go", "mod", "tidy", "-diff")
	}
}

// serveModules prepares the working tree's modules, and returns the environment in which the go command
// downloads them from a file proxy.
func serveModules(t *testing.T, service string) (*stage, []string) {
	t.Helper()
	checkout := releasetest.NewCheckout(t, root)
	s := prepare(t, checkout, releasetest.Version(t, checkout), service)
	env, err := s.goEnv(t.Context())
	must(t, err)
	return s, append(env, releasetest.UseModuleCache(t)...)
}
