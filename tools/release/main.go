// Command release builds a release of the current commit into dist/. Run it with `make release`; see
// docs/development/releasing.md. It publishes nothing and does not change the repository.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
)

func main() {
	version := flag.String("version", "", "The version to release, such as 0.1.0.")
	service := flag.String("service", "", "The service to release alone. The default is to release everything.")
	hasPrograms := flag.Bool("programs", true, "Build the archives of the programs, which takes minutes.")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := release(ctx, ".", *version, *service, *hasPrograms, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// release builds the commit that is checked out in root. It replaces root/dist only if it succeeds.
func release(ctx context.Context, root, version, service string, hasPrograms bool, log io.Writer) error {
	root, err := filepath.Abs(root)
	if err != nil {
		return err
	}
	p, err := newPlan(root, version, service)
	if err != nil {
		return err
	}
	if err := checkClean(ctx, root); err != nil {
		return err
	}
	// The work directory is in the checkout, so that renaming the result stays on one file system.
	if err := os.MkdirAll(filepath.Join(root, "bin"), 0o755); err != nil {
		return err
	}
	work, err := os.MkdirTemp(filepath.Join(root, "bin"), "release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	s := &stage{plan: p, source: filepath.Join(work, "source"), dist: filepath.Join(work, "dist")}
	if err := s.packLibraries(ctx, root); err != nil {
		return err
	}
	if hasPrograms {
		if err := s.buildArchives(ctx, filepath.Join(work, "modcache"), log); err != nil {
			return err
		}
	}
	if err := writeChecksums(s.archives()); err != nil {
		return err
	}
	tags, err := git(ctx, s.source, "tag", "--list", "--no-column", "--format=  %(refname:strip=2)")
	if err != nil {
		return err
	}
	dist := filepath.Join(root, "dist")
	if err := errors.Join(os.RemoveAll(dist), os.Rename(s.dist, dist)); err != nil {
		return err
	}
	_, err = fmt.Fprintf(log, "Built a release with these tags in %s. Nothing was published; see docs/development/releasing.md.\n%s\n", dist, tags)
	return err
}

// packLibraries writes the Go modules, the packages of the other SDKs and the tags of all of them to s.dist. A service
// that is released alone has only modules.
func (s *stage) packLibraries(ctx context.Context, root string) error {
	if err := errors.Join(os.MkdirAll(s.archives(), 0o755), s.prepareModules(ctx, root)); err != nil {
		return err
	}
	steps := []func(context.Context) error{s.commitRelease}
	if s.service == "" {
		steps = []func(context.Context) error{s.setPythonVersion, s.commitRelease, s.packPython, s.packTypeScript}
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return s.bundleTags(ctx)
}

func checkClean(ctx context.Context, root string) error {
	changes, err := git(ctx, root, "status", "--porcelain", "--untracked-files=normal")
	if err == nil && changes != "" {
		return fmt.Errorf("the working tree has uncommitted changes, which the release would omit; commit or stash them:\n%s", changes)
	}
	return err
}

// git runs git in dir, without the user's hooks and line ending conversion.
func git(ctx context.Context, dir string, args ...string) (string, error) {
	return output(ctx, dir, nil, "git", append([]string{"-c", "core.hooksPath=" + os.DevNull, "-c", "core.autocrlf=false"}, args...)...)
}

// output runs a command in dir with additional environment variables. It returns the standard output
// without the final newline, or an error that includes both output streams.
func output(ctx context.Context, dir string, env []string, name string, args ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &stdout, &stderr
	cmd.Env = append(cmd.Environ(), env...)
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", strings.Join(cmd.Args, " "), err, &stdout, &stderr)
	}
	return strings.TrimSuffix(stdout.String(), "\n"), nil
}
