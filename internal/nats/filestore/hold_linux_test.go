package filestore

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

func TestHoldBlocks_KeepsOldestFilesOpen(t *testing.T) {
	dir := t.TempDir()
	block := func(n int) string {
		return filepath.Join(dir, DirName, "$G", "streams", "S", "msgs", strconv.Itoa(n)+".blk")
	}
	isOpen := func(n int) bool {
		want, _ := os.Stat(block(n))
		descriptors, _ := listDir("/proc/self/fd")
		return slices.ContainsFunc(descriptors, func(name string) bool {
			got, err := os.Stat(name)
			return err == nil && os.SameFile(got, want)
		})
	}
	if err := os.MkdirAll(filepath.Dir(block(1)), 0o700); err != nil {
		t.Fatal(err)
	}
	for n := 1; n <= maxHeldBlocks+1; n++ {
		if err := os.WriteFile(block(n), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	release := HoldBlocks(dir, "S")
	got := []bool{isOpen(1), isOpen(99), isOpen(maxHeldBlocks + 1)}
	release()
	if want := []bool{true, true, false}; !slices.Equal(got, want) || isOpen(1) {
		t.Errorf("got open blocks %v, and %v after the release; want %v and false", got, isOpen(1), want)
	}
}
