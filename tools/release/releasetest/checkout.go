// Package releasetest lets a test release the working tree, and install that release with the go command.
package releasetest

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// NewCheckout returns a repository without tags or a remote. Its only commit holds the files of the working tree in
// root, including uncommitted changes.
func NewCheckout(t *testing.T, root string) string {
	t.Helper()
	dir := t.TempDir()
	source, err := filepath.Abs(root)
	must(t, err)
	files := git(t, source, "-c", "safe.directory="+source, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	for name := range strings.SplitSeq(strings.TrimSuffix(files, "\x00"), "\x00") {
		text, err := os.ReadFile(filepath.Join(source, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted in the working tree
		}
		must(t, err)
		target := filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(target), 0o755), os.WriteFile(target, text, 0o644)))
	}
	git(t, dir, "init", "--quiet")
	CommitAll(t, dir)
	return dir
}

// CommitAll commits every file of the repository in dir, including ignored ones.
func CommitAll(t *testing.T, dir string) {
	t.Helper()
	git(t, dir, "add", "--all", "--force")
	git(t, dir, "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "gc.auto=0", "-c", "maintenance.auto=false",
		"commit", "--quiet", "--no-gpg-sign", "--message=test")
}

// git runs git in dir, without the user's hooks and line ending conversion.
func git(t *testing.T, dir string, args ...string) string {
	t.Helper()
	return run(t, "git", append([]string{"-C", dir, "-c", "core.hooksPath=" + os.DevNull, "-c", "core.autocrlf=false"}, args...)...)
}

// run returns the standard output of a command, without the final newline.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
	return strings.TrimSuffix(string(out), "\n")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
