package blobgc

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// PruneOptions configures Prune.
type PruneOptions struct {
	// Before is the time before which a blob must have been written or last found referenced, to be deleted. It must
	// precede the search for the references.
	Before time.Time
	// DryRun only counts, and changes no file.
	DryRun bool
	// Force allows deleting from a directory that has no referenced blob.
	Force bool
}

// Pruned counts the blobs of a directory.
type Pruned struct {
	Referenced   int   `json:"referenced"`
	Recent       int   `json:"recent"` // unreferenced, but too young
	Deleted      int   `json:"deleted"`
	DeletedBytes int64 `json:"deleted_bytes"`
}

// Prune deletes the old blobs in dir that are not among the references, and ignores all other files. It sets the modification
// time of the referenced blobs to the present, so that they outlast the backups that refer to them.
//
// It returns CONFLICT, and deletes nothing, if dir has old blobs but no referenced one, because it may belong to another mesh.
func Prune(ctx context.Context, dir string, references References, o PruneOptions) (p Pruned, _ error) {
	old, err := p.survey(ctx, dir, references, o)
	if err != nil {
		return p, fmt.Errorf("failed to examine the blobs, and deleted none: %w", err)
	}
	if p.Referenced == 0 && len(old) > 0 && !o.Force && !o.DryRun {
		return p, protocol.Errorf(protocol.CodeConflict, "the mesh refers to no blob in %q, and nothing was deleted: check that the directory belongs to this mesh, then add --force", dir)
	}
	for _, info := range old {
		isDeleted := o.DryRun
		if err := ctx.Err(); err != nil {
			return p, err
		}
		if !o.DryRun {
			if isDeleted, err = removeIfOld(filepath.Join(dir, info.Name()), o.Before); err != nil {
				return p, fmt.Errorf("failed to delete a blob, after deleting %d: %w", p.Deleted, err)
			}
		}
		if isDeleted {
			p.Deleted, p.DeletedBytes = p.Deleted+1, p.DeletedBytes+info.Size()
		}
	}
	return p, nil
}

// survey counts the blobs that stay, renews the referenced ones, and returns the others.
func (p *Pruned) survey(ctx context.Context, dir string, references References, o PruneOptions) (old []fs.FileInfo, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.Type().IsRegular() || namePattern.FindString(e.Name()) != e.Name() {
			continue
		}
		info, err := e.Info()
		switch _, isReferenced := references[e.Name()]; {
		case err != nil:
		case isReferenced:
			p.Referenced++
			if !o.DryRun {
				err = os.Chtimes(filepath.Join(dir, e.Name()), time.Time{}, time.Now())
			}
		case info.ModTime().Before(o.Before):
			old = append(old, info)
		default:
			p.Recent++
		}
		if err := errors.Join(ignoreMissing(err), ctx.Err()); err != nil {
			return nil, err
		}
	}
	return old, nil
}

// removeIfOld deletes a file unless it was written since before. A producer can write the same blob again at any time, so
// the file is moved away before its age is checked.
func removeIfOld(path string, before time.Time) (bool, error) {
	moved := filepath.Join(filepath.Dir(path), ".tmp-"+rand.Text())
	if err := os.Rename(path, moved); err != nil {
		return false, ignoreMissing(err)
	}
	if info, err := os.Stat(moved); err != nil || !info.ModTime().Before(before) {
		return false, errors.Join(err, os.Rename(moved, path))
	}
	return true, os.Remove(moved)
}

// ignoreMissing returns nil for the error about a file that another program has deleted.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
