package filestore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

// trim removes the blocks and bytes after v.keep. Unsynced writes reach the disk in any order, and the server would
// treat the lost ones between them as deleted messages.
//
// The deletion of a block can also reach the disk before the blocks that follow it. trim then restores the stream's
// last sequence with a tombstone, as the server does when it truncates a stream. Otherwise every replica could wait
// for another one to send the purged messages.
func (v *checkResult) trim() error {
	l := v.log
	if !v.isUnsynced {
		return nil
	}
	err := l.removeIndex()
	for _, b := range slices.Backward(l.blocks[len(v.keep.blocks):]) {
		err = cmp.Or(err, os.Remove(b.file))
	}
	if b := v.keep.torn; b != nil {
		err = cmp.Or(err, os.Truncate(b.file, b.valid), SyncPaths(b.file))
	}
	if v.end == 0 || err != nil {
		return err
	}
	number := v.mark.Block
	for _, b := range l.blocks {
		number = max(number, b.number)
	}
	b := l.newBlock(number + 1)
	record := make([]byte, recordHeaderSize)
	binary.LittleEndian.PutUint32(record, recordHeaderSize+hashSize)
	binary.LittleEndian.PutUint64(record[4:], v.end|tombstoneFlag)
	return ReplaceFile(filepath.Dir(b.file), filepath.Base(b.file), binary.LittleEndian.AppendUint64(record, checksum(b.hash, record[4:20])))
}

// removeIndex makes the server rebuild its index of the log from the blocks.
func (l *blockLog) removeIndex() error { return os.RemoveAll(filepath.Join(l.dir, "msgs", "index.db")) }

// DamagedDir returns the directory in which AcceptLoss and SetAside keep damaged files.
func (s *Store) DamagedDir() string { return filepath.Join(filepath.Dir(s.dir), "damaged") }

// AcceptLoss deletes the high-water marks and removes the unreadable records from every stream. Otherwise the
// server would truncate a block at the first such record, and lose the valid records after it. The original blocks
// are saved in DamagedDir.
func (s *Store) AcceptLoss(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	backupDir := filepath.Join(s.DamagedDir(), meshtime.Now().Format("20060102T150405.000"))
	streams, err := s.Streams()
	for _, name := range streams {
		l := s.log(name, false)
		if s.readMeta(l) != nil || l.isCompressed() { // the server recreates a stream without valid metadata
			continue
		}
		err = cmp.Or(err, l.repairMeta(), l.readBlocks(ctx, startupReaders))
		for i, b := range l.blocks {
			switch isLast := i == len(l.blocks)-1; {
			case err != nil, isLast && b.end != endsCorrupt:
			case b.end != endsCleanly, b.valid == 0:
				err = cmp.Or(l.removeIndex(), b.repair(filepath.Join(backupDir, name)))
			}
		}
	}
	if err != nil {
		return fmt.Errorf("failed to repair a damaged JetStream block file: %w", err)
	}
	clear(s.marks)
	return s.saveMarks()
}

// repair saves the block in backupDir and replaces it with its valid records.
func (b *block) repair(backupDir string) error {
	name := filepath.Base(b.file)
	data, err := os.ReadFile(b.file)
	if err := cmp.Or(err, os.MkdirAll(backupDir, 0o700)); err != nil {
		return err
	}
	if err := ReplaceFile(backupDir, name, data); err != nil {
		return err
	}
	return ReplaceFile(filepath.Dir(b.file), name, validRecords(b.hash, data))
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

// SpaceToReplace returns the additional bytes that the store is expected to need after SetAside, once the server has
// copied it again.
func (s *Store) SpaceToReplace() int64 {
	return sizeOf(s.dir) - sizeOf(filepath.Join(s.DamagedDir(), DirName))
}

// SetAside moves the store into DamagedDir, where it replaces the copy of an earlier call. The server then starts
// empty. SetAside does nothing if the store does not exist.
func (s *Store) SetAside() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := os.Stat(s.dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	aside := filepath.Join(s.DamagedDir(), DirName)
	if err := cmp.Or(os.MkdirAll(s.DamagedDir(), 0o700), os.RemoveAll(aside)); err != nil {
		return err
	}
	clear(s.logs)
	clear(s.marks)
	clear(s.saved)
	return cmp.Or(os.Rename(s.dir, aside), SyncPaths(s.DamagedDir(), filepath.Dir(s.dir)))
}

// SetAsideAt returns the time of the last SetAside, or the zero time if its copy does not exist.
func (s *Store) SetAsideAt() time.Time {
	_, errCopy := os.Stat(filepath.Join(s.DamagedDir(), DirName))
	if info, err := os.Stat(s.DamagedDir()); cmp.Or(err, errCopy) == nil {
		return info.ModTime()
	}
	return time.Time{}
}
