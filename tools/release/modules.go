package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/sumdb/dirhash"
	"golang.org/x/mod/zip"
)

// stage is a release in progress.
type stage struct {
	plan
	source string // a temporary git repository, which receives the release commit and the tags
	dist   string // the output directory

	date     string                    // of the released commit, in RFC 3339 format
	prepared map[string]preparedModule // by module path
}

type preparedModule struct {
	version string
	sums    []string // its lines in the go.sum of a module that requires it
}

// prepareModules copies the commit that is checked out in root to s.source and makes its modules usable
// outside the repository. It writes them to s.dist as a module proxy, and stages their changes.
func (s *stage) prepareModules(ctx context.Context, root string) (err error) {
	if err := os.MkdirAll(s.source, 0o755); err != nil {
		return err
	}
	for _, args := range [][]string{
		{"init", "--quiet"},
		{"fetch", "--quiet", "--no-tags", "--depth=1", root, "HEAD"},
		{"checkout", "--quiet", "--detach", "FETCH_HEAD"},
	} {
		if _, err := git(ctx, s.source, args...); err != nil {
			return err
		}
	}
	if s.date, err = git(ctx, s.source, "log", "--no-show-signature", "--format=%cI"); err != nil {
		return err
	}
	s.prepared = map[string]preparedModule{}
	for _, m := range s.modules {
		if err := s.pinSiblings(m); err != nil {
			return err
		}
		if _, err := git(ctx, s.source, "add", "--force", moduleDir(m)); err != nil {
			return err
		}
		tree, err := git(ctx, s.source, "write-tree")
		if err != nil {
			return err
		}
		if err := s.addToProxy(m, tree); err != nil {
			return err
		}
	}
	return nil
}

// pinSiblings edits the go.mod and go.sum of m, so that it requires the released versions of the
// repository's other modules instead of their directories.
func (s *stage) pinSiblings(m module.Version) error {
	dir := filepath.Join(s.source, moduleDir(m))
	text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil {
		return err
	}
	file, err := modfile.Parse(moduleDir(m)+"/go.mod", text, nil)
	if err != nil {
		return err
	}
	for _, r := range file.Replace {
		if !strings.HasPrefix(r.Old.Path, modulePrefix) {
			return fmt.Errorf("%s replaces %s, which would not apply to its users: remove the replace directive", m.Path, r.Old.Path)
		}
		if err := file.DropReplace(r.Old.Path, r.Old.Version); err != nil {
			return err
		}
	}
	var added []string
	for _, r := range file.Require {
		if !strings.HasPrefix(r.Mod.Path, modulePrefix) {
			continue
		}
		sibling, ok := s.prepared[r.Mod.Path]
		if !ok {
			return fmt.Errorf("%s requires %s, which this release does not prepare before it: remove the dependency", m.Path, r.Mod.Path)
		}
		added = append(added, sibling.sums...)
		if err := file.AddRequire(r.Mod.Path, sibling.version); err != nil {
			return err
		}
	}
	file.Cleanup()
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "go.mod"), modfile.Format(file.Syntax), 0o644),
		addSums(filepath.Join(dir, "go.sum"), added),
	)
}

// addSums adds lines to a go.sum file, in the order that the go command uses.
func addSums(name string, added []string) error {
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	lines := slices.AppendSeq(added, strings.Lines(string(text)))
	slices.SortStableFunc(lines, func(a, b string) int {
		a, _, _ = strings.Cut(a, " ")
		b, _, _ = strings.Cut(b, " ")
		return strings.Compare(a, b)
	})
	return os.WriteFile(name, []byte(strings.Join(lines, "")), 0o644)
}

// addToProxy writes the files that a module proxy serves for m, and records their checksums. It reads
// the module from a git tree, as the go command does, so the checksums also hold for the published tags.
func (s *stage) addToProxy(m module.Version, tree string) error {
	var archive bytes.Buffer
	if err := zip.CreateFromVCS(&archive, m, s.source, tree, moduleDir(m)); err != nil {
		return err
	}
	goMod, err := os.ReadFile(filepath.Join(s.source, moduleDir(m), "go.mod"))
	if err != nil {
		return err
	}
	dir := filepath.Join(s.dist, "proxy", m.Path, "@v")
	escaped, err := module.EscapeVersion(m.Version)
	if err != nil {
		return err
	}
	base := filepath.Join(dir, escaped)
	if err := errors.Join(
		os.MkdirAll(dir, 0o755),
		os.WriteFile(filepath.Join(dir, "list"), []byte(m.Version+"\n"), 0o644),
		os.WriteFile(base+".info", fmt.Appendf(nil, `{"Version":%q,"Time":%q}`, m.Version, s.date), 0o644),
		os.WriteFile(base+".mod", goMod, 0o644),
		os.WriteFile(base+".zip", archive.Bytes(), 0o644),
	); err != nil {
		return err
	}
	zipSum, zipErr := dirhash.HashZip(base+".zip", dirhash.Hash1)
	modSum, modErr := dirhash.Hash1([]string{"go.mod"}, func(string) (io.ReadCloser, error) { return os.Open(base + ".mod") })
	s.prepared[m.Path] = preparedModule{version: m.Version, sums: []string{
		fmt.Sprintf("%s %s %s\n", m.Path, m.Version, zipSum),
		fmt.Sprintf("%s %s/go.mod %s\n", m.Path, m.Version, modSum),
	}}
	return errors.Join(zipErr, modErr)
}
