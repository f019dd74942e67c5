//go:build integration

package main

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"
)

// This check takes seconds, whereas compiling the dependencies for another system takes minutes.
func TestPrograms_TypeCheckOnOtherSystems(t *testing.T) { //nolint:tparallel // the second subtest extends the patterns of the first
	t.Parallel()
	patterns := []string{"./pkg/...", "./cmd/waybill"}
	t.Run("windows", func(t *testing.T) { typeCheck(t, root, []string{"GOOS=windows", "GOARCH=amd64"}, patterns...) })
	for _, pkg := range programs {
		patterns = append(patterns, "./"+pkg)
	}
	t.Run("darwin", func(t *testing.T) { typeCheck(t, root, []string{"GOOS=darwin", "GOARCH=arm64"}, patterns...) })
}

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

// typeCheck type-checks the packages that match the patterns, and their dependencies, from source. It
// skips the function bodies of packages that are not Waybill's. It returns the matching packages by path.
func typeCheck(t *testing.T, dir string, env []string, patterns ...string) map[string]*types.Package {
	t.Helper()
	args := append([]string{"list", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap,DepOnly"}, patterns...)
	list := json.NewDecoder(strings.NewReader(run(t, dir, append([]string{"CGO_ENABLED=0", "GOWORK="}, env...), "go", args...)))
	fileSet := token.NewFileSet()
	all, matched := map[string]*types.Package{"unsafe": types.Unsafe}, map[string]*types.Package{}
	for list.More() { // each package follows its dependencies
		var p struct {
			ImportPath, Dir string
			GoFiles         []string
			ImportMap       map[string]string
			DepOnly         bool
		}
		must(t, list.Decode(&p))
		if all[p.ImportPath] != nil {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(fileSet, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			must(t, err)
			files = append(files, file)
		}
		config := types.Config{
			IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, modulePrefix),
			Error:            func(err error) { t.Error(err) },
			Importer: importerFunc(func(path string) (*types.Package, error) {
				return all[cmp.Or(p.ImportMap[path], path)], nil
			}),
		}
		all[p.ImportPath], _ = config.Check(p.ImportPath, fileSet, files, nil) // config.Error reports the errors
		if !p.DepOnly {
			matched[p.ImportPath] = all[p.ImportPath]
		}
	}
	return matched
}
