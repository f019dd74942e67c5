package docs

import (
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"
)

// repo is the repository's root directory.
var repo = os.DirFS("../..")

// findFiles returns the files under dir whose names end in suffix. It skips build output, installed dependencies and
// hidden directories other than .github.
func findFiles(t *testing.T, dir, suffix string) []string {
	t.Helper()
	var files []string
	err := fs.WalkDir(repo, dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := path.Base(name)
		hidden := strings.HasPrefix(base, ".") && name != "." && name != ".github"
		if entry.IsDir() && (hidden || name == "bin" || base == "node_modules" || base == "venv") {
			return fs.SkipDir
		}
		if !entry.IsDir() && strings.HasSuffix(name, suffix) {
			files = append(files, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := fs.ReadFile(repo, name)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
