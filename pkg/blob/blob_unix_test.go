//go:build unix

package blob

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// A named pipe blocks like a hung mount: it cannot be opened without a writer, and then has no data.
func TestDirectory_HungFileEndsWithContext(t *testing.T) {
	dir := t.TempDir()
	store, err := OpenDir(dir)
	if err := errors.Join(err, syscall.Mkfifo(filepath.Join(dir, "hung"), 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := store.Get(ctx, "hung"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v from Get, want the context's error", err)
	}
	writer, err := os.OpenFile(filepath.Join(dir, "hung"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	ctx, cancel = context.WithCancel(t.Context())
	body, err := store.Get(ctx, "hung")
	cancel()
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if _, err := io.ReadAll(body); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v from Read, want the context's error", err)
	}
}

func TestDirectory_FollowsNoLinkToOutside(t *testing.T) {
	dir, secret := t.TempDir(), filepath.Join(t.TempDir(), "secret")
	store, err := OpenDir(dir)
	if err := errors.Join(err, os.WriteFile(secret, []byte("secret"), 0o600), os.Symlink(secret, filepath.Join(dir, "link"))); err != nil {
		t.Fatal(err)
	}
	if body, err := store.Get(t.Context(), "link"); err == nil {
		t.Errorf("got the file outside the directory (close: %v), want an error", body.Close())
	}
	if err := store.Put(t.Context(), "link", []byte("new")); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(secret); err != nil || string(got) != "secret" {
		t.Errorf("got %q and %v outside the directory, want the unchanged file", got, err)
	}
}
