package filestore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// ReplaceFile writes the named file in dir, atomically and durably.
func ReplaceFile(dir, name string, data []byte) error {
	file := filepath.Join(dir, name)
	if err := WriteSynced(file+".tmp", data); err != nil {
		return err
	}
	return errors.Join(os.Rename(file+".tmp", file), SyncPaths(dir))
}

// WriteSynced writes a file and flushes it to disk.
func WriteSynced(file string, data []byte) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// SyncPaths flushes files and directories to disk.
func SyncPaths(paths ...string) error {
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// listDir returns the paths in dir, or none if dir does not exist. It omits hidden entries, which the server is deleting.
func listDir(dir string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths, err
}

// sizeOf returns the total size of the readable files under dir.
func sizeOf(dir string) (size int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error { // never fails
		if err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}
