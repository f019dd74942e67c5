// Package toolcache installs the tools that tests and releases need into the user's cache directory.
package toolcache

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// Program is a command and the packages that provide it.
type Program struct {
	Command string
	Conda   string // the conda-forge package, as NAME=VERSION
	Go      string // optional: the Go package, as PATH@VERSION
}

// Path returns the path of the command. If it is not in PATH, Path installs it once: with micromamba
// if that is in PATH, and otherwise with `go install`.
func (p Program) Path(ctx context.Context) (string, error) {
	if path, err := exec.LookPath(p.Command); err == nil {
		return path, nil
	}
	dir, err := Install(p.Command, []string{p.Conda}, func(dir string) error {
		cmd := exec.CommandContext(ctx, "micromamba", "create", "--yes", "--quiet", "--prefix", dir, "--channel", "conda-forge", p.Conda)
		if cmd.Err != nil && p.Go != "" {
			cmd = exec.CommandContext(ctx, "go", "install", p.Go)
			cmd.Env = append(os.Environ(), "GOBIN="+filepath.Join(dir, "bin"))
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, out)
		}
		return nil
	})
	if err != nil {
		return "", fmt.Errorf("failed to install %s; install it yourself and put it in PATH: %w", p.Command, err)
	}
	return filepath.Join(dir, "bin", p.Command), nil
}

// Dir creates and returns the directory that holds the cached tools and programs. If the user has no
// writable cache directory, as is common in a container, Dir uses a directory inside GOCACHE.
func Dir() (string, error) {
	const name = "waybill-tests"
	cache, err := os.UserCacheDir()
	if err == nil {
		err = os.MkdirAll(filepath.Join(cache, name), 0o755)
	}
	if fallback := os.Getenv("GOCACHE"); err != nil && filepath.IsAbs(fallback) {
		cache, err = fallback, os.MkdirAll(filepath.Join(fallback, name), 0o755)
	}
	return filepath.Join(cache, name), err
}

// Install returns a cache directory that fill has populated. Only the first process on the machine
// that needs this kind and list of packages calls fill, with a directory that does not exist yet.
func Install(kind string, packages []string, fill func(dir string) error) (dir string, err error) {
	root, err := Dir()
	if err != nil {
		return "", err
	}
	lock, err := Lock(filepath.Join(root, "lock"))
	if err != nil {
		return "", err
	}
	defer lock.Close()
	sum := sha256.Sum256([]byte(strings.Join(packages, "\n")))
	dir = filepath.Join(root, kind+"-"+hex.EncodeToString(sum[:6]))
	complete := filepath.Join(dir, "complete")
	if _, err := os.Stat(complete); err == nil {
		return dir, nil
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	if err := fill(dir); err != nil {
		return "", err
	}
	return dir, os.WriteFile(complete, nil, 0o600)
}

// Lock opens a file and locks it exclusively until it is closed.
func Lock(path string) (*os.File, error) {
	lock, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}
