package filestore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/minio/highwayhash"
)

// A block is a file of records. A record is little-endian and has these fields (sizes in bytes): length (4; the
// highest bit is set if there are headers), sequence (8), timestamp (8), subject length (2), subject, optional
// header length (4) and headers, body, and a HighwayHash (8) of everything except the lengths.
const (
	recordHeaderSize = 22
	hashSize         = 8
	maxRecordSize    = 32 << 20 // the server's limit, in bytes
	hasHeaders       = 1 << 31
	// sequenceFlags are the bits that mark the sequence of an erased record or a tombstone.
	sequenceFlags = 3 << 62
	tombstoneFlag = 1 << 62
	// sectorSize is the smallest unit that a disk writes atomically.
	sectorSize = 512
)

// block summarizes a block file.
type block struct {
	file   string
	number int
	hash   hash.Hash64
	isRaft bool

	info     os.FileInfo // as of the last read; nil if the block must be read again
	readAt   time.Time   // when it was last read from its start
	isSynced bool
	content
}

// content describes the valid records at the start of a block, and what follows them.
type content struct {
	valid     int64 // bytes
	lastHash  [hashSize]byte
	messages  spans
	tombstone uint64 // the highest sequence that a tombstone or an erased record names
	entries   []raftEntry
	keys      map[string]uint64 // the newest sequence of each subject, in a KV bucket
	end       ending
}

// ending classifies the bytes that follow the valid records of a block.
type ending int

const (
	endsCleanly ending = iota
	endsTorn           // an incomplete record, as an interrupted write leaves it
	endsAltered        // a complete record with the wrong checksum
	endsCorrupt        // an invalid record, followed by valid ones
)

// last returns the highest sequence in the block.
func (c *content) last() uint64 { return max(c.messages.last(), c.tombstone) }

var buffers = sync.Pool{New: func() any { return new([]byte) }}

// refresh updates the summary if the file has changed. It reads only the end of a file that has grown.
func (b *block) refresh() error {
	info, err := os.Stat(b.file)
	if err != nil {
		return err
	}
	if b.info != nil && os.SameFile(info, b.info) {
		if info.Size() == b.info.Size() && info.ModTime().Equal(b.info.ModTime()) {
			return nil
		}
		if info.Size() > b.info.Size() && b.valid > 0 {
			return b.read(b.valid-hashSize, nil)
		}
	}
	return b.read(0, nil)
}

// read summarizes the file from offset, which is 0 or that of the last valid record's checksum. It passes each
// message record to visit, if that is not nil. A block that was read before is read from the disk, not from the page cache.
func (b *block) read(offset int64, visit func(seq uint64, record []byte)) error {
	f, err := os.Open(b.file)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // only read from
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if offset == 0 && !b.readAt.IsZero() {
		dropCache(f)
	}
	buf := buffers.Get().(*[]byte) //nolint:forcetypeassert,errcheck // the pool holds no other type
	defer buffers.Put(buf)
	size := int(max(info.Size()-offset, 0))
	*buf = slices.Grow((*buf)[:0], size)[:size]
	n, err := f.ReadAt(*buf, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	data := (*buf)[:n]
	switch {
	case offset == 0:
		b.content, b.readAt = content{}, time.Now()
	case bytes.HasPrefix(data, b.lastHash[:]):
		data = data[hashSize:]
	default: // the server has truncated the block and written other records
		return b.read(0, visit)
	}
	b.info, b.isSynced = info, false
	b.scan(data, visit)
	return nil
}

// scan adds the records in data, which follow the valid ones, to the summary.
func (b *block) scan(data []byte, visit func(seq uint64, record []byte)) {
	for n := recordLength(b.hash, data); n > 0; n = recordLength(b.hash, data) {
		record, seq := data[:n-hashSize], binary.LittleEndian.Uint64(data[4:])
		b.valid, b.lastHash, data = b.valid+int64(n), [hashSize]byte(data[len(record):]), data[n:]
		if seq == 0 || seq&sequenceFlags != 0 {
			b.tombstone = max(b.tombstone, seq&^sequenceFlags)
			continue
		}
		b.messages = b.messages.add(seq, seq)
		if subject := subjectAt(record, recordHeaderSize-2); bytes.HasPrefix(subject, keyPrefix) {
			if b.keys == nil {
				b.keys = map[string]uint64{}
			}
			b.keys[string(subject)] = seq
		}
		if b.isRaft {
			b.entries = append(b.entries, decodeEntry(seq, record[recordHeaderSize:]))
		}
		if visit != nil {
			visit(seq, record)
		}
	}
	switch {
	case len(data) == 0:
		b.end = endsCleanly
	case !isTornTail(b.hash, data):
		b.end = endsCorrupt
	case isFullyWritten(data):
		b.end = endsAltered
	default:
		b.end = endsTorn
	}
}

// isFullyWritten reports whether data is one whole record, without the zeros of sectors that were never written.
func isFullyWritten(data []byte) bool {
	return len(data) > recordHeaderSize && int(binary.LittleEndian.Uint32(data)&^hasHeaders) == len(data) &&
		data[len(data)-1] != 0 && !bytes.Contains(data, make([]byte, sectorSize))
}

// newHash returns the checksum function that the server derives from a name.
func newHash(name string) hash.Hash64 {
	key := sha256.Sum256([]byte(name))
	h, _ := highwayhash.NewDigest64(key[:]) // fails only for a key of another size
	return h
}

// checksum returns the hash of the concatenated parts.
func checksum(h hash.Hash64, parts ...[]byte) uint64 {
	h.Reset()
	for _, part := range parts {
		h.Write(part)
	}
	return h.Sum64()
}

// recordLength returns the length of the valid record at the start of data, or 0 if there is none.
func recordLength(h hash.Hash64, data []byte) int {
	if len(data) < recordHeaderSize+hashSize {
		return 0
	}
	length := binary.LittleEndian.Uint32(data)
	n := int(length &^ hasHeaders)
	subjectEnd := recordHeaderSize + int(binary.LittleEndian.Uint16(data[20:]))
	if n > len(data) || n > maxRecordSize || subjectEnd+hashSize > n || bytes.ContainsFunc(data[recordHeaderSize:subjectEnd], isInvalidSubjectRune) {
		return 0
	}
	payload := data[subjectEnd : n-hashSize]
	if length&hasHeaders != 0 {
		if !hasValidHeaderLength(payload) {
			return 0
		}
		payload = payload[4:]
	}
	if checksum(h, data[4:20], data[recordHeaderSize:subjectEnd], payload) != binary.LittleEndian.Uint64(data[n-hashSize:]) {
		return 0
	}
	return n
}

// hasValidHeaderLength checks the length at the start of data, which no checksum covers, against the headers
// that follow it.
func hasValidHeaderLength(data []byte) bool {
	if len(data) < 4 {
		return false
	}
	end := 4 + int64(binary.LittleEndian.Uint32(data))
	return end <= int64(len(data)) && bytes.HasSuffix(data[4:end], []byte("\r\n"))
}

// isTornTail reports whether data, which starts with an unreadable record, is a write that a crash
// interrupted. That is the case if no valid record follows.
func isTornTail(h hash.Hash64, data []byte) bool {
	for at := 1; at < len(data); at++ {
		if recordLength(h, data[at:]) > 0 {
			return false
		}
	}
	return true
}

// isInvalidSubjectRune reports whether r cannot occur in a subject. This cheap check avoids hashing
// bytes that only resemble a record.
func isInvalidSubjectRune(r rune) bool { return r <= ' ' || r == 0x7f }
