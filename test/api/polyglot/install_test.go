//go:build integration

package polyglot_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/doctest"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/tools/release/releasetest"
)

// sdkInstallation describes how a tutorial's project gets its SDK.
type sdkInstallation struct {
	tutorial string
	create   string // creates an empty project
	install  string // the start of the command in the installation guide
	version  string // prints the installed version
}

var sdkInstallations = []sdkInstallation{
	{"go.md", "go mod init wordcount", "go get", "go list -m github.com/waybill-mq/waybill/pkg"},
	{"python.md", "python3 -m venv .venv && . .venv/bin/activate", "pip install", "pip show waybill"},
	// npm ci shows that the lock file finds the package again.
	{"typescript.md", "npm init --yes", "npm install", "npm ci && npm ls --depth=0 @waybill-mq/client"},
}

// The test installs the server and each SDK with the commands of the installation guide, from a release of the working
// tree. It is not parallel, because it compiles the server.
func TestInstall_RunsTutorials(t *testing.T) {
	guide := string(readFiles(t, repo.Path("docs/how-to"), "install.md")["install.md"])
	clone, dist := releasetest.NewCheckout(t, repo.Root()), filepath.Join(t.TempDir(), "dist")
	version := releasetest.Version(t, clone)
	sh := (&nodeProject{dir: clone}).openTerminal(t)
	// TestMakeRelease_BuildsArchives checks the archives of the programs, which take minutes to compile.
	sh.run(doctest.Step{Command: "go run ./tools/release -programs=false -version " + version})
	sh.run(stepStarting(t, stepsOf(guide), "git fetch"))
	if err := os.Rename(filepath.Join(clone, "dist"), dist); err != nil {
		t.Fatal(err)
	}

	for _, source := range []struct{ heading, variable string }{{"packages", "DIST=" + dist}, {"git", "REPO=file://" + clone}} {
		t.Run(source.heading, func(t *testing.T) {
			_, section, _ := strings.Cut(guide, "\n## Install from "+source.heading+"\n")
			section, _, _ = strings.Cut(section, "\n## ")
			env := append(releasetest.UseModuleCache(t), source.variable, "VERSION="+version, "GOBIN="+t.TempDir(), "GIT_ALLOW_PROTOCOL=file")
			checkInstallations(t, stepsOf(section), env, version)
		})
	}
}

// checkInstallations installs the server with one section of the guide, and then follows each tutorial with its SDK.
func checkInstallations(t *testing.T, guide []doctest.Step, env []string, version string) {
	t.Helper()
	open := func(t *testing.T) *terminal {
		t.Helper()
		sh := (&nodeProject{dir: t.TempDir(), env: env}).openTerminal(t)
		sh.run(doctest.Step{Command: `export PATH="$GOBIN:$PATH"`})
		for _, step := range guide {
			if strings.HasPrefix(step.Command, "export ") {
				sh.run(step)
			}
		}
		return sh
	}
	// Each package manager spells the prerelease in its own way, but keeps the hash at its end.
	installed := "…" + version[strings.LastIndex(version, "."):] + "…"
	server := open(t)
	server.run(stepStarting(t, guide, "go install"))
	server.run(doctest.Step{Command: "waybill --version", Output: installed})

	tutorials := readTutorials(t, repo.Root())
	for _, sdk := range sdkInstallations {
		t.Run(sdk.tutorial, func(t *testing.T) {
			t.Parallel()
			sh := open(t)
			sh.run(doctest.Step{Command: sdk.create})
			sh.run(stepStarting(t, guide, sdk.install))
			// The tutorial's own setup uses a clone. Only the other npm packages that it names are still needed.
			steps := stepsOf(string(tutorials[sdk.tutorial]))
			start := slices.IndexFunc(steps, startsMesh)
			for _, step := range steps[:start] {
				if others := npmPackage.FindAllString(step.Command, -1); strings.HasPrefix(step.Command, "npm install") && others != nil {
					sh.run(doctest.Step{Command: "npm install " + strings.Join(others, " ")})
				}
			}
			sh.follow(steps[start:])
			sh.run(doctest.Step{Command: sdk.version, Output: installed})
		})
	}
}

var npmPackage = regexp.MustCompile(`\S+@\d\S*`)

func stepStarting(t *testing.T, steps []doctest.Step, prefix string) doctest.Step {
	t.Helper()
	i := slices.IndexFunc(steps, func(s doctest.Step) bool { return strings.HasPrefix(s.Command, prefix) })
	if i < 0 {
		t.Fatalf("got the commands %q in the installation guide, want one that starts with %q", steps, prefix)
	}
	return steps[i]
}
