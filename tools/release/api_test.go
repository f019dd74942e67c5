//go:build integration

package main

import (
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"

	"github.com/waybill-mq/waybill/tools/baseline"
)

// publicPackages are the packages whose API is stable, except those in a directory named internal or x.
var publicPackages = []string{"./pkg/...", "./cmd/waybill/up"}

func TestAPI_IsCompatibleWithBaseline(t *testing.T) {
	t.Parallel()
	dir, err := baseline.Export(t.Context())
	must(t, err)
	old := typeCheck(t, dir, nil, publicPackages...)
	if old[modulePrefix+"pkg/client"] == nil {
		t.Fatalf("got the packages %v in the baseline, want pkg/client among them", old)
	}
	if got := breakingChanges(old, typeCheck(t, root, nil, publicPackages...)); len(got) > 0 {
		t.Errorf("these changes break programs that use the baseline's API; keep the old API and add to it instead:\n%s", strings.Join(got, "\n"))
	}
}

func TestAPI_CheckDetectsBreakingChanges(t *testing.T) {
	t.Parallel()
	load := func(packages map[string]string) map[string]*types.Package {
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "go.mod"), "module example.com/m\ngo 1.27\n")
		for name, source := range packages {
			writeFile(t, filepath.Join(dir, name, "p.go"), "package p\n"+source)
		}
		return typeCheck(t, dir, nil, "./...")
	}
	got := breakingChanges(load(map[string]string{
		"changed":    "func F(int) {}; type T struct{ A int }; type I interface{ M() }",
		"extended":   "type T struct{ A int }",
		"removed":    "func F() {}",
		"internal/a": "func F() {}",
	}), load(map[string]string{
		"changed":  "func F(string) {}; type T struct{ B int }; type I interface{ M(); N() }",
		"extended": "type T struct{ A, B int }; func G() {}",
		"added":    "func F() {}",
	}))
	want := []string{
		"example.com/m/changed: F: changed from func(int) to func(string)",
		"example.com/m/changed: I.N: added",
		"example.com/m/changed: T.A: removed",
		"example.com/m/removed: package removed",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// breakingChanges returns a sorted list of the changes that can stop a user's program from compiling.
func breakingChanges(old, current map[string]*types.Package) []string {
	var changes []string
	for path, pkg := range old {
		if !isStable(path) {
			continue
		}
		if current[path] == nil {
			changes = append(changes, path+": package removed")
			continue
		}
		for _, change := range apidiff.Changes(pkg, current[path]).Changes {
			if !change.Compatible {
				changes = append(changes, path+": "+change.Message)
			}
		}
	}
	slices.Sort(changes)
	return changes
}

func isStable(path string) bool {
	return !slices.ContainsFunc(strings.Split(path, "/"), func(dir string) bool { return dir == "internal" || dir == "x" })
}
