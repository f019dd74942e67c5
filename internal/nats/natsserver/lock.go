//go:build unix

package natsserver

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// lock takes an exclusive lock on dir. The kernel holds the lock until release is called or the
// process exits for any reason. The lock file is never removed; it only records the holder's PID
// for error messages.
func lock(dir string) (release func() error, err error) {
	if dir == "" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "a data directory is required; set one with --data")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("failed to create data directory: %w", err)
	}
	f, err := openLock(filepath.Join(dir, "lock"))
	if err != nil {
		return nil, fmt.Errorf("failed to lock data directory: %w", err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		err = writeHolder(f)
	}
	if err != nil {
		defer f.Close() //nolint:errcheck // only read from
		return nil, lockError(dir, f, err)
	}
	return sync.OnceValue(func() error { return unlock(f) }), nil
}

// openLock opens a lock file for writing, unless it names this process. A node that restarts on standby keeps its PID, and
// its disk may have become read-only.
func openLock(name string) (*os.File, error) {
	if holder, _ := os.ReadFile(name); strings.TrimSpace(string(holder)) == strconv.Itoa(os.Getpid()) { // an error leaves it empty
		return os.Open(name)
	}
	return os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
}

// unlock releases the lock and closes f. Closing alone is not enough: a child process that has been
// forked but has not yet executed its program shares the descriptor, and would keep the lock.
func unlock(f *os.File) error {
	return errors.Join(syscall.Flock(int(f.Fd()), syscall.LOCK_UN), f.Close())
}

func writeHolder(f *os.File) error {
	pid := strconv.Itoa(os.Getpid())
	if readHolder(f) == pid {
		return nil // see openLock
	}
	if err := f.Truncate(0); err != nil {
		return err
	}
	_, err := fmt.Fprintln(f, pid)
	return err
}

func readHolder(f *os.File) string {
	holder := make([]byte, 32)
	n, _ := f.ReadAt(holder, 0)
	return cmp.Or(strings.TrimSpace(string(holder[:n])), "unknown")
}

func lockError(dir string, f *os.File, err error) error {
	if !errors.Is(err, syscall.EWOULDBLOCK) {
		return fmt.Errorf("failed to lock data directory %s: %w", dir, err)
	}
	return protocol.Errorf(protocol.CodeConflict,
		"data directory %s is in use by another process (pid %s); stop that process or choose another directory with --data", dir, readHolder(f))
}
