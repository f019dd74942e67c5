package filestore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
)

// The server writes stagedMetaFile, replaces metaSumFile, and then renames stagedMetaFile to metaFile. Before
// nats-server 2.15.4, it replaced metaFile first, and a power failure can reorder unsynced writes in the same way. In
// both orders, metaFile does not match metaSumFile in between, or after a crash at that point.
const (
	metaFile       = "meta.inf"
	stagedMetaFile = "meta.inf.new"
	metaSumFile    = "meta.sum"
	// verifiedMetaFile is a hard link to the last metaFile that matched its checksum. Corruption changes the content of
	// both names, whereas a write by the server changes only that of metaFile.
	verifiedMetaFile = "meta.verified"
)

func (l *blockLog) readFile(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(l.dir, name))
}

func (l *blockLog) metaSum(data []byte) string {
	return hex.EncodeToString(binary.LittleEndian.AppendUint64(nil, checksum(newHash(l.name()), data)))
}

// readMeta reads the metadata of l and verifies its checksum. It accepts an unfinished write of the two files, and then
// leaves l.sum empty.
func (s *Store) readMeta(l *blockLog) error {
	sum, errSum := l.readFile(metaSumFile)
	staged, errStaged := l.readFile(stagedMetaFile)
	switch data, err := l.readFile(metaFile); {
	case errSum != nil && !errors.Is(errSum, os.ErrNotExist):
		return errSum
	case errStaged == nil && l.metaSum(staged) == string(sum):
		return l.setMeta(staged, "")
	case err != nil:
		return err
	case l.metaSum(data) != string(sum):
		if !s.isNewMeta(l, data) {
			return cmp.Or(errSum, damagef(filepath.Join(l.dir, metaFile), "the metadata does not match the checksum in meta.sum"))
		}
		return l.setMeta(data, "")
	case string(sum) == l.sum:
		return nil
	default:
		return l.setMeta(data, string(sum))
	}
}

func (l *blockLog) setMeta(data []byte, sum string) error {
	l.meta, l.sum = metadata{}, sum
	return json.Unmarshal(data, &l.meta)
}

// isNewMeta reports whether data is complete metadata that the server has written since the last verification of l.
func (s *Store) isNewMeta(l *blockLog, data []byte) bool {
	var meta metadata
	if json.Unmarshal(data, &meta) != nil || meta.Name != l.name() || meta.Created.IsZero() {
		return false
	}
	if verified, err := l.readFile(verifiedMetaFile); err == nil {
		return !bytes.Equal(verified, data)
	}
	_, isMarked := s.marks[l.name()]
	return !isMarked && (l.isRaft || IsMeshStream(l.name()) || !l.hasData()) // other streams never have a mark
}

// repairMeta ends an interrupted write of the metadata, because the server would ignore the stream. It installs the
// staged or the previous metadata if that matches the checksum, and otherwise writes the new checksum. The server must be
// stopped.
func (l *blockLog) repairMeta() error {
	if l.sum != "" {
		return nil
	}
	sum, _ := l.readFile(metaSumFile) // a missing checksum matches nothing
	for _, name := range []string{stagedMetaFile, verifiedMetaFile} {
		if data, err := l.readFile(name); err == nil && l.metaSum(data) == string(sum) {
			if err := ReplaceFile(l.dir, metaFile, data); err != nil {
				return err
			}
			return os.RemoveAll(filepath.Join(l.dir, stagedMetaFile))
		}
	}
	data, err := l.readFile(metaFile)
	if err != nil {
		return err
	}
	return ReplaceFile(l.dir, metaSumFile, []byte(l.metaSum(data)))
}

// linkMeta updates verifiedMetaFile. The next check repeats a failed attempt. On a file system without hard links, an
// interrupted update of the metadata counts as damage.
func (l *blockLog) linkMeta() {
	if l.sum == "" || l.sum == l.linkedSum {
		return
	}
	link := filepath.Join(l.dir, verifiedMetaFile)
	temporary := link + ".tmp"
	defer os.Remove(temporary) //nolint:errcheck // usually renamed
	if os.Link(filepath.Join(l.dir, metaFile), temporary) != nil {
		return
	}
	// The server may have replaced the file since it was verified.
	if data, err := os.ReadFile(temporary); err == nil && l.metaSum(data) == l.sum && os.Rename(temporary, link) == nil {
		l.linkedSum = l.sum
	}
}
