package natsserver

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/highwayhash"
)

// StoreError reports that the store is damaged. No file was modified.
type StoreError struct {
	File    string // the damaged or missing file, or its directory
	Reason  string
	Replica bool // the store belongs to a cluster node
}

func (e *StoreError) Error() string {
	if e.Replica {
		return fmt.Sprintf("this node's replica is damaged: %s: %s; nothing was changed (while the other nodes are running, empty this node's data directory "+
			"and start it under the same name; use --accept-loss only if no other node has an intact replica)", e.File, e.Reason)
	}
	return fmt.Sprintf("the store is damaged: %s: %s; nothing was changed (restore the data directory from a backup, or start with --accept-loss to drop the unreadable data)", e.File, e.Reason)
}

// checkStore detects, before the server starts, damage that the server would silently ignore. A
// stream with missing or corrupt metadata would be recreated empty, and an unreadable block would
// be truncated.
func checkStore(dir string) error {
	return eachStream(dir, func(stream string, meta []byte, err error) error {
		if err != nil {
			return err
		}
		return checkBlocks(stream, meta)
	})
}

// eachStream calls f with each stream's directory and its metadata, or the error from reading the
// metadata. It stops at the first error from f.
func eachStream(dir string, f func(stream string, meta []byte, err error) error) error {
	streams, err := globIn(dir, "*/streams/*")
	if err != nil {
		return err
	}
	for _, stream := range streams {
		if strings.HasPrefix(filepath.Base(stream), ".") { // being deleted
			continue
		}
		meta, err := readStreamMeta(stream)
		if err != nil && isEmptyStream(stream) { // the server crashed while creating the stream
			continue
		}
		if err := f(stream, meta, err); err != nil {
			return err
		}
	}
	return nil
}

// readStreamMeta reads meta.inf and verifies it against the checksum in meta.sum, as the server
// does.
func readStreamMeta(stream string) ([]byte, error) {
	file := filepath.Join(stream, "meta.inf")
	meta, err := readStoreFile(file)
	if err != nil {
		return nil, err
	}
	want, err := readStoreFile(filepath.Join(stream, "meta.sum"))
	if err != nil {
		return nil, err
	}
	key := sha256.Sum256([]byte(filepath.Base(stream)))
	hash, err := highwayhash.NewDigest64(key[:])
	if err != nil {
		return nil, err
	}
	hash.Write(meta) //nolint:errcheck // writing to a hash cannot fail
	if hex.EncodeToString(hash.Sum(nil)) != string(want) {
		return nil, &StoreError{File: file, Reason: "the stream metadata does not match the checksum in meta.sum"}
	}
	return meta, nil
}

func readStoreFile(file string) ([]byte, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, &StoreError{File: file, Reason: "the file is missing"}
	}
	return b, err
}

// globIn returns the paths under dir that match pattern. Metacharacters in dir are literal.
func globIn(dir, pattern string) ([]string, error) {
	paths, err := fs.Glob(os.DirFS(dir), pattern)
	for i := range paths {
		paths[i] = filepath.Join(dir, paths[i])
	}
	return paths, err
}
