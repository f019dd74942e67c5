package natsserver

import (
	"errors"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"time"
)

// repairStore removes the unreadable records from every block. Otherwise the server would truncate
// the block at the first such record, now or after a later crash, and lose the valid records after
// it. The original blocks are saved in backupDir, because no other copy exists.
func repairStore(dir, backupDir string) error {
	backupDir = filepath.Join(backupDir, time.Now().UTC().Format("20060102T150405.000"))
	return eachStream(dir, func(stream string, meta []byte, err error) error {
		if err != nil {
			return nil //nolint:nilerr // the server ignores a stream without valid metadata, so it is recreated
		}
		return eachDamagedBlock(stream, meta, func(b *damagedBlock) error {
			return b.repair(filepath.Join(backupDir, filepath.Base(stream)), filepath.Join(stream, "msgs", "index.db"))
		})
	})
}

// repair backs up the block and replaces it with its valid records. It also removes the now
// outdated index, which the server rebuilds.
func (b *damagedBlock) repair(backupDir, index string) error {
	if err := os.MkdirAll(backupDir, 0o700); err != nil {
		return fmt.Errorf("failed to back up a damaged JetStream block file: %w", err)
	}
	backup := filepath.Join(backupDir, filepath.Base(b.file))
	if err := writeSynced(backup, b.data); err != nil {
		return fmt.Errorf("failed to back up a damaged JetStream block file: %w", err)
	}
	repaired := backup + ".repaired"
	if err := writeSynced(repaired, validRecords(b.hash, b.data)); err != nil {
		return fmt.Errorf("failed to repair a damaged JetStream block file: %w", err)
	}
	if err := os.Remove(index); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("failed to repair a damaged JetStream block file: %w", err)
	}
	return os.Rename(repaired, b.file)
}

// validRecords returns data without the bytes that are not part of a valid record.
func validRecords(h hash.Hash64, data []byte) []byte {
	valid := make([]byte, 0, len(data))
	for at := 0; at < len(data); {
		n := recordLength(h, data[at:])
		valid = append(valid, data[at:at+n]...)
		at += max(n, 1)
	}
	return valid
}

func writeSynced(file string, data []byte) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}
