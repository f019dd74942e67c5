//go:build integration

package main

import (
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/tools/release/releasetest"
	"github.com/waybill-mq/waybill/tools/toolcache"
)

var actionlint = toolcache.Program{Command: "actionlint", Conda: "actionlint=1.7.12", Go: "github.com/rhysd/actionlint/cmd/actionlint@v1.7.12"}

func TestGoReleaser_AcceptsConfiguration(t *testing.T) {
	t.Parallel()
	path, err := goreleaser.Path(t.Context())
	must(t, err)
	run(t, root, nil, path, "check")
}

func TestWorkflows_PassActionlint(t *testing.T) {
	t.Parallel()
	path, err := actionlint.Path(t.Context())
	must(t, err)
	run(t, root, nil, path) // fails if it finds no workflow
}

// The tests named TestMakeRelease compile every dependency for other platforms, so only test-archives runs them.
func TestMakeRelease_BuildsArchives(t *testing.T) {
	checkout := releasetest.NewCheckout(t, root)
	before := repositoryState(t, checkout)
	// The second release also shows that nothing of the first one remains in dist/.
	run(t, checkout, nil, "make", "release", "VERSION=0.1.0", "SERVICE=")
	checkArchives(t, checkout, slices.Collect(maps.Keys(programs)), "0.1.0", "v0.1.0", "waybill-0.1.0-py3-none-any.whl", "waybill-mq-client-0.1.0.tgz")
	run(t, checkout, nil, "make", "release", "VERSION=0.1.1", "SERVICE=router")
	checkArchives(t, checkout, []string{"waybill-router"}, "0.1.1", "v0.1.1-router")
	if got := repositoryState(t, checkout); got != before {
		t.Errorf("the release changed the repository: got\n%s\nwant\n%s", got, before)
	}
}

func TestMakeRelease_SDKAndCLICompileForWindows(t *testing.T) {
	run(t, root, []string{"GOOS=windows", "GOARCH=amd64", "CGO_ENABLED=0"}, "go", "build", "./pkg/...", "./cmd/waybill")
}

// checkArchives verifies that dist/archives holds exactly an archive and an SBOM for each of the named
// programs on each platform, the packages, and their checksums.
func checkArchives(t *testing.T, checkout string, names []string, version, sdkVersion string, packages ...string) {
	t.Helper()
	dir := filepath.Join(checkout, "dist", "archives")
	read := func(name string) []byte {
		data, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		return data
	}
	files := slices.Clone(packages)
	for _, name := range names {
		for _, platform := range []string{"linux_amd64", "linux_arm64", "darwin_amd64", "darwin_arm64"} {
			archive := fmt.Sprintf("%s_%s_%s.tar.gz", name, version, platform)
			files = append(files, archive, archive+".spdx.json")
			checkSBOM(t, read(archive+".spdx.json"), checkProgram(t, filepath.Join(dir, archive), name, platform, version), sdkVersion)
		}
	}
	want := make([]string, len(files))
	for i, file := range files {
		want[i] = fmt.Sprintf("%x  %s\n", sha256.Sum256(read(file)), file)
	}
	slices.Sort(want)
	if got := slices.Sorted(strings.Lines(string(read("checksums.txt")))); !slices.Equal(got, want) {
		t.Errorf("got the checksums %q, want %q", got, want)
	}
	if got, err := os.ReadDir(dir); err != nil || len(got) != len(want)+1 {
		t.Errorf("got %d files, %v, want %d", len(got), err, len(want)+1)
	}
}

// checkProgram verifies the contents of an archive and returns the build information of its program.
func checkProgram(t *testing.T, archive, name, platform, version string) *debug.BuildInfo {
	t.Helper()
	dir := t.TempDir()
	defer os.RemoveAll(dir) // all programs together are large
	run(t, dir, nil, "tar", "-xzf", archive, "LICENSE", noticesFile, name)
	info, err := buildinfo.ReadFile(filepath.Join(dir, name))
	must(t, err)
	checkNotices(t, filepath.Join(dir, noticesFile), info)
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	if got, want := info.Path+" "+settings["GOOS"]+"_"+settings["GOARCH"], modulePrefix+programs[name]+" "+platform; got != want {
		t.Errorf("%s: got %s, want %s", archive, got, want)
	}
	if platform == runtime.GOOS+"_"+runtime.GOARCH {
		checkVersion(t, filepath.Join(dir, name), version)
	}
	return info
}

// checkSBOM verifies that an SPDX document lists every module of a program.
func checkSBOM(t *testing.T, document []byte, program *debug.BuildInfo, sdkVersion string) {
	t.Helper()
	var sbom struct {
		Packages []struct {
			Name        string `json:"name"`
			VersionInfo string `json:"versionInfo"`
		} `json:"packages"`
	}
	must(t, json.Unmarshal(document, &sbom))
	got := map[string]string{}
	for _, p := range sbom.Packages {
		got[p.Name] = p.VersionInfo
	}
	for _, want := range append(program.Deps, &debug.Module{Path: modulePrefix + "pkg", Version: sdkVersion}) {
		if got[want.Path] != want.Version {
			t.Errorf("SBOM of %s: got %s %q, want %s", program.Path, want.Path, got[want.Path], want.Version)
		}
	}
}
