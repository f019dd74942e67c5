package harness

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// typeScriptMu keeps parallel tests from compiling the same sources.
var typeScriptMu sync.Mutex

// TypeScriptSources returns the source files of sdk/typescript by their paths within that directory.
func TypeScriptSources(t testing.TB) map[string][]byte {
	t.Helper()
	sdk := os.DirFS(sdkDir(t, "typescript"))
	sources := map[string][]byte{}
	for _, root := range []string{".npmrc", "LICENSE", "README.md", "package.json", "tsconfig.json", "src", "test"} {
		err := fs.WalkDir(sdk, root, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				sources[name], err = fs.ReadFile(sdk, name)
			}
			return err
		})
		if err != nil {
			t.Fatalf("failed to read sdk/typescript/%s: %v", root, err)
		}
	}
	return sources
}

// WriteFiles writes files, which are keyed by relative paths, to dir.
func WriteFiles(t testing.TB, dir string, files map[string][]byte) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o750), os.WriteFile(path, text, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

// TypeScript compiles a program that imports the TypeScript SDK, and returns the path of
// its JavaScript file. The SDK's compiled unit tests are in the same directory. packages (NAME@VERSION)
// are needed in addition to the SDK's dependencies. The build is cached by the hash of its sources.
// It does not check types, which `make lint` does.
func TypeScript(t testing.TB, program string, packages ...string) string {
	t.Helper()
	sources := TypeScriptSources(t)
	text, err := os.ReadFile(program)
	if err != nil {
		t.Fatal(err)
	}
	// With an import of the sources, one run of the compiler is enough.
	sources["test/program.ts"] = []byte(strings.ReplaceAll(string(text), `"@waybill-mq/client"`, `"../src/index.js"`))
	modules := NodeModules(t, append(npmDependencies(t, sources["package.json"]), packages...)...)
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		sum.Write(append([]byte(name), sources[name]...))
	}
	dir := filepath.Join(modules, "build-"+hex.EncodeToString(sum.Sum(nil)[:6]))
	typeScriptMu.Lock()
	defer typeScriptMu.Unlock()
	if _, err := os.Stat(dir); err != nil {
		compileTypeScript(t, modules, dir, sources)
	}
	return filepath.Join(dir, "build", "test", "program.js")
}

// TypeScriptModules returns a directory whose node_modules contains the compiler and the SDK's dependencies.
func TypeScriptModules(t testing.TB) string {
	t.Helper()
	return NodeModules(t, npmDependencies(t, TypeScriptSources(t)["package.json"])...)
}

// compileTypeScript compiles sources in a temporary directory and renames it to dir on success.
func compileTypeScript(t testing.TB, modules, dir string, sources map[string][]byte) {
	t.Helper()
	work, err := os.MkdirTemp(modules, "compile-") //nolint:usetesting // the directory is renamed and kept as a cache
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(work)
	WriteFiles(t, work, sources)
	tsc := exec.CommandContext(t.Context(), "node", filepath.Join(modules, "node_modules", "typescript", "bin", "tsc"), "--noCheck", "-p", filepath.Join(work, "test"))
	if out, err := tsc.CombinedOutput(); err != nil {
		t.Fatalf("tsc: %v\n%s", err, out)
	}
	if err := os.Rename(work, dir); err != nil && !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
}

// npmDependencies returns the dependencies and development dependencies in a package.json as NAME@VERSION.
func npmDependencies(t testing.TB, packageJSON []byte) []string {
	t.Helper()
	var manifest struct {
		Dependencies    map[string]string `json:"dependencies"`
		DevDependencies map[string]string `json:"devDependencies"` //nolint:tagliatelle // npm's format
	}
	if err := json.Unmarshal(packageJSON, &manifest); err != nil {
		t.Fatal(err)
	}
	maps.Copy(manifest.Dependencies, manifest.DevDependencies)
	packages := make([]string, 0, len(manifest.Dependencies))
	for name, version := range manifest.Dependencies {
		packages = append(packages, name+"@"+version)
	}
	slices.Sort(packages)
	return packages
}
