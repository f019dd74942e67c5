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
