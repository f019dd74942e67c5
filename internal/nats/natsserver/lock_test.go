//go:build unix

package natsserver

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestUnlock_ReleasesLockThatChildInherited(t *testing.T) {
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(f.Fd()))
	if err := errors.Join(err, syscall.Flock(int(f.Fd()), syscall.LOCK_EX), unlock(f)); err != nil {
		t.Fatal(err)
	}
	release, err := lock(dir)
	if err != nil {
		t.Fatalf("got %v, want an unlocked directory", err)
	}
	if err := errors.Join(release(), syscall.Close(inherited)); err != nil {
		t.Error(err)
	}
}

func TestLock_NeedsNoWritableDiskAfterRestart(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		release, err := lock(dir)
		if err != nil {
			t.Fatal(err)
		}
		// The mode of the file has no effect on root.
		f, err := openLock(filepath.Join(dir, "lock"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteString("1"); err == nil {
			t.Error("got a lock file that is open for writing, want it read-only")
		}
		if err := errors.Join(f.Close(), release()); err != nil {
			t.Fatal(err)
		}
	}
}
