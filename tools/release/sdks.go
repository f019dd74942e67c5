package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

const (
	pythonDir     = "sdk/python"
	typeScriptDir = "sdk/typescript"
)

var (
	pyprojectVersion = regexp.MustCompile(`(?m)^version = ".*"$`)
	pythonPrerelease = regexp.MustCompile(`^(alpha|beta|rc|dev)\.?\d+$`)
)

// pythonVersion converts a semantic version to one that Python accepts. Python knows only four kinds of prerelease, and
// would read 0.5.0-1 as later than 0.5.0. Any other kind becomes a development version with a label.
func pythonVersion(version string) string {
	release, prerelease, ok := strings.Cut(version, "-")
	if !ok || pythonPrerelease.MatchString(prerelease) {
		return version
	}
	return release + ".dev0+" + prerelease
}

// setPythonVersion stages the release's version in pyproject.toml, so that an installation from git also reports it.
func (s *stage) setPythonVersion(ctx context.Context) error {
	name := filepath.Join(s.source, pythonDir, "pyproject.toml")
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	text = pyprojectVersion.ReplaceAllLiteral(text, fmt.Appendf(nil, "version = %q", pythonVersion(s.version)))
	if err := os.WriteFile(name, text, 0o644); err != nil {
		return err
	}
	_, err = git(ctx, s.source, "add", name)
	return err
}

// packPython builds the wheel, and tags the release commit for pip.
func (s *stage) packPython(ctx context.Context) error {
	if _, err := output(ctx, s.source, nil, "python3", "-m", "pip", "wheel", "--no-deps", "--wheel-dir", s.archives(), "./"+pythonDir); err != nil {
		return fmt.Errorf("failed to build the wheel, which needs Python 3.14 or later with pip: %w", err)
	}
	return s.tag(ctx, "HEAD", pythonDir+"/v"+s.version)
}

// packTypeScript builds the npm archive, and tags a commit that has the archive's files at its root. npm cannot install
// a subdirectory of a repository, because it drops the "::path:" of a git URL when it resolves the commit.
func (s *stage) packTypeScript(ctx context.Context) error {
	for _, args := range [][]string{
		{"install", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"},
		{"run", "build"},
		{"pkg", "set", "version=" + s.version},
		{"pkg", "delete", "scripts", "devDependencies"}, // otherwise npm installs the compiler for a git dependency
		{"pack", "--pack-destination", s.archives()},
	} {
		if _, err := output(ctx, filepath.Join(s.source, typeScriptDir), nil, "npm", args...); err != nil {
			return fmt.Errorf("failed to build the npm archive, which needs Node.js 26 or later: %w", err)
		}
	}
	// An npm archive has one directory, named package.
	if _, err := output(ctx, s.source, nil, "tar", "-xzf", filepath.Join(s.archives(), "waybill-mq-client-"+s.version+".tgz")); err != nil {
		return err
	}
	if _, err := git(ctx, s.source, "add", "--force", "package"); err != nil {
		return err
	}
	tag := typeScriptDir + "/v" + s.version
	commit, err := s.commitIndex(ctx, "package/", "release: "+tag)
	if err != nil {
		return err
	}
	return s.tag(ctx, commit, tag)
}
