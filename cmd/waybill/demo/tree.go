package demo

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"hash/fnv"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DefaultTrees returns two source directories of the Go toolchain. The second contains compiler
// test files with syntax errors.
func DefaultTrees(ctx context.Context) ([]string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to find the Go toolchain (%v): specify two directories with Go source files", err)
	}
	src := filepath.Join(strings.TrimSpace(string(out)), "src")
	return []string{filepath.Join(src, "net"), filepath.Join(src, "internal", "types")}, nil
}

// goFiles calls visit for each Go source file below dir.
func goFiles(dir string, visit func(path string) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || filepath.Ext(path) != ".go" {
			return err
		}
		return visit(path)
	})
}

// countGoFiles returns the number of Go source files below the directories.
func countGoFiles(dirs []string) (n int64) {
	for _, dir := range dirs {
		_ = goFiles(dir, func(string) error { n++; return nil }) // the pipeline reports an unreadable directory
	}
	return n
}

// summary is the stored result for one source file.
type summary struct {
	Path         string `json:"path"`
	Package      string `json:"package"`
	Declarations int    `json:"declarations"`
	Functions    int    `json:"functions"`
}

// parse summarizes a source file. It returns an error if the file is unreadable or has a syntax
// error.
func parse(path string) (*summary, error) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	s := &summary{Path: path, Package: file.Name.Name, Declarations: len(file.Decls)}
	for _, d := range file.Decls {
		if _, ok := d.(*ast.FuncDecl); ok {
			s.Functions++
		}
	}
	return s, nil
}

// The store simulates failures. One file in transientFailureOneIn fails its first attempt, and one
// in permanentFailureOneIn fails until it is redriven. The choice depends only on the end of the
// path, so that the totals are predictable.
const (
	transientFailureOneIn = 7
	permanentFailureOneIn = 101
)

// storeFailures returns the number of attempts to store path that will fail.
func storeFailures(path string) int {
	h := fnv.New32a()
	h.Write([]byte(filepath.Base(filepath.Dir(path)) + "/" + filepath.Base(path)))
	switch n := h.Sum32(); {
	case n%permanentFailureOneIn == 0:
		return protocol.DefaultMaxRetries
	case n%transientFailureOneIn == 0:
		return 1
	default:
		return 0
	}
}

// Stored counts the stored files, and their functions.
type Stored struct {
	Files     int `json:"files"`
	Functions int `json:"functions"`
}

// Totals counts the outcomes of an execution's messages.
type Totals struct {
	Stored

	State          protocol.ExecutionState `json:"state"`
	Published      int64                   `json:"published"`
	Acknowledged   int64                   `json:"acknowledged"`
	FailedAttempts int64                   `json:"failed_attempts"`
	Skipped        int64                   `json:"skipped"`
}

// walk computes the expected totals for dir without using the mesh. It assumes that storage failures are redriven, and
// that files with a syntax error are skipped.
func walk(dir string) (Totals, error) {
	t := Totals{State: protocol.ExecutionSucceeded}
	var files int64
	err := goFiles(dir, func(path string) error {
		files++
		s, err := parse(path)
		if err != nil {
			t.FailedAttempts++ // the parse handler rejects the file
			t.Skipped++
			return nil //nolint:nilerr // a syntax error is an expected outcome
		}
		t.FailedAttempts += int64(storeFailures(path))
		t.Files++
		t.Functions += s.Functions
		return nil
	})
	pages := max(1, (files+filesPerPage-1)/filesPerPage)
	t.Published = pages + files + int64(t.Files) + 1 // find, parse, store and report
	t.Acknowledged = t.Published - t.Skipped
	return t, err
}
