package setup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	private    os.FileMode = 0o600
	public     os.FileMode = 0o644
	privateDir os.FileMode = 0o700
)

type file struct {
	name     string
	contents []byte
	mode     os.FileMode
}

// create writes new files to dir. If it cannot write one, it removes those that it has written.
func create(dir string, files []file) error {
	if err := os.MkdirAll(dir, privateDir); err != nil {
		return fmt.Errorf("failed to create the directory: %w", err)
	}
	// A directory with other contents keeps its mode, because other programs may use it.
	if entries, err := os.ReadDir(dir); err == nil && len(entries) == 0 {
		// Chmod fails for a volume with another owner. The files' own modes then protect the secrets.
		_ = os.Chmod(dir, privateDir) //nolint:gosec // a directory needs the execute bit
	}
	for i, f := range files {
		err := f.writeTo(dir)
		if err == nil {
			continue
		}
		if errors.Is(err, os.ErrExist) {
			err = protocol.Errorf(protocol.CodeConflict, "%s already exists, so nothing was written: choose another --dir, or use --reset-admin or --renew-certificate", filepath.Join(dir, f.name))
		}
		for _, written := range files[:i] {
			err = errors.Join(err, os.Remove(filepath.Join(dir, written.name)))
		}
		return err
	}
	return nil
}

// replace overwrites files in dir. It renames them into place only after all have been written, so
// a full disk changes nothing and a running server never reads a partial file.
func replace(dir string, files []file) error {
	staging, err := os.MkdirTemp(dir, ".new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging) //nolint:errcheck // only its owner can read what may remain
	if err := create(staging, files); err != nil {
		return err
	}
	for _, f := range files {
		if err := os.Rename(filepath.Join(staging, f.name), filepath.Join(dir, f.name)); err != nil {
			return err
		}
	}
	return nil
}

// writeTo creates the file in dir. It fails with os.ErrExist if the name is in use, and leaves no
// partial file.
func (f file) writeTo(dir string) error {
	path := filepath.Join(dir, f.name)
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, f.mode)
	if err != nil {
		return err
	}
	_, err = out.Write(f.contents)
	if err = errors.Join(err, out.Sync(), out.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
