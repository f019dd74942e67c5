// Package repo locates files in the repository, so that a test does not depend on the depth of its own directory.
package repo

import (
	"os"
	"path/filepath"
)

// Root returns the absolute path of the repository, which is the nearest directory with a go.work file at or above the
// working directory. It panics if there is none.
func Root() string {
	start, err := os.Getwd()
	if err != nil {
		panic(err)
	}
	for dir := start; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.work")); err == nil {
			return dir
		}
		if dir == filepath.Dir(dir) {
			panic("no go.work file in " + start + " or its parents: run this test in a Waybill checkout")
		}
	}
}

// Path returns the absolute path of name, a slash-separated path relative to Root.
func Path(name string) string { return filepath.Join(Root(), filepath.FromSlash(name)) }
