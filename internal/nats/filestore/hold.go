package filestore

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
)

// maxHeldBlocks limits the file descriptors of one call of HoldBlocks. A block has up to 8 MiB.
const maxHeldBlocks = 128

// HoldBlocks keeps the oldest block files of a stream in a store directory open until release is called.
//
// JetStream blocks a stream's writes while a purge deletes files, and a file system can take a millisecond to free each
// MiB. It frees an open file only when that is closed, which moves this time from the purge to release. Files that cannot
// be opened are skipped.
func HoldBlocks(dir, stream string) (release func()) {
	if runtime.GOOS == "windows" { // an open file cannot be deleted
		return func() {}
	}
	names, _ := fs.Glob(os.DirFS(dir), path.Join(DirName, "*", "streams", stream, "msgs", "*.blk")) // the pattern is valid
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
	var held []*os.File
	for _, name := range names[:min(len(names), maxHeldBlocks)] {
		if f, err := os.Open(filepath.Join(dir, name)); err == nil {
			held = append(held, f)
		}
	}
	return func() {
		for _, f := range held {
			_ = f.Close() // nothing was written
		}
	}
}
