package natsserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// incompleteFile is an empty file in a data directory that Restore has not finished.
const incompleteFile = "restore-incomplete"

// Restore creates the data directory of a single node. It calls fill with a connection to a temporary
// server that has no listener. If secured is true, the directory is then served only with Users, and
// keeps the users that fill has stored.
//
// Restore returns CONFLICT unless dir is missing, empty or left by an unfinished Restore. Start
// refuses the directory until a Restore has succeeded.
func Restore(ctx context.Context, dir string, secured bool, log *slog.Logger, fill func(*nats.Conn) error) error {
	if _, err := restoreLeftovers(dir); err != nil { // before the lock file is created
		return err
	}
	release, err := lock(dir)
	if err != nil {
		return err
	}
	defer release() //nolint:errcheck // the lock file holds no data
	if err := beginRestore(dir, secured); err != nil {
		return err
	}
	// All files are synced once at the end, instead of after each message.
	s, err := start(ctx, Options{
		DataDir: dir, StoreDir: dir, InProcessOnly: true, SyncInterval: time.Hour, UseWholeDisk: true, Logger: log,
	})
	if err != nil {
		return err
	}
	s.release = func() error { return nil }
	nc, err := nats.Connect("", nats.InProcessServer(s.InProcess()))
	if err == nil {
		if err = fill(nc); err == nil {
			err = recordRestoredLevel(ctx, nc, dir)
		}
		nc.Close()
	}
	if err := errors.Join(err, s.Stop(context.WithoutCancel(ctx))); err != nil {
		return err
	}
	err = filepath.WalkDir(filepath.Join(dir, filestore.DirName), func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, filestore.SyncPaths(path))
	})
	if err := errors.Join(err, filestore.SyncPaths(dir)); err != nil {
		return fmt.Errorf("failed to sync the restored data: %w", err)
	}
	return errors.Join(os.Remove(filepath.Join(dir, incompleteFile)), filestore.SyncPaths(dir))
}

// recordRestoredLevel copies the format level of the restored mesh, if there is one, to dir.
func recordRestoredLevel(ctx context.Context, nc *nats.Conn, dir string) error {
	r, err := layout.Read(ctx, nc)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return nil
	}
	if err != nil {
		return err
	}
	return writeLevel(dir, r.Level)
}

// restoreLeftovers returns the entries of dir that an unfinished Restore has created. It returns
// CONFLICT if dir has any other content.
func restoreLeftovers(dir string) (leftovers []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	unfinished := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == incompleteFile })
	for _, e := range entries {
		switch name := e.Name(); {
		case name == "lock" || name == "lost+found" || name == incompleteFile:
		case unfinished && (name == filestore.DirName || name == "server-name" || name == securedFile || strings.HasPrefix(name, levelFile)):
			leftovers = append(leftovers, filepath.Join(dir, name))
		default:
			return nil, protocol.Errorf(protocol.CodeConflict, "%s is not empty (it contains %s), and nothing was changed: restore into a new directory, or move this one away", dir, name)
		}
	}
	return leftovers, nil
}

// beginRestore empties the locked directory and creates its marker files.
func beginRestore(dir string, secured bool) error {
	leftovers, err := restoreLeftovers(dir)
	if err != nil {
		return err
	}
	for _, path := range leftovers {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	err = errors.Join(filestore.WriteSynced(filepath.Join(dir, incompleteFile), nil), filestore.SyncPaths(dir))
	if err == nil && secured {
		err = filestore.WriteSynced(filepath.Join(dir, securedFile), nil)
	}
	return err
}

// checkRestoreFinished returns CONFLICT if dir holds an unfinished Restore.
func checkRestoreFinished(dir string) error {
	_, err := os.Stat(filepath.Join(dir, incompleteFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return protocol.Errorf(protocol.CodeConflict, "the restore into %s did not finish: run waybill restore again, or delete the directory", dir)
}
