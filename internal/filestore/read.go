package filestore

import (
	"bufio"
	"encoding/binary"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
)

// readBufferSize is the number of bytes that are read ahead. Larger records bypass the buffer.
const readBufferSize = 32 << 10

// ReadFiles yields the sequences and bodies of a stream's messages directly from its block files,
// from the sequence first to the sequence last. It yields only those on subject, unless subject is "".
// A body is valid only until the next one is yielded.
//
// ReadFiles ends early at the first sequence that it cannot find or read, so the caller must request
// the rest from the server. It verifies no checksums, and may yield messages that have been deleted.
func (s *Store) ReadFiles(stream, subject string, first, last uint64) iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		l := blockLog{dir: filepath.Join(s.dir, streamsDir, stream)}
		_ = l.listBlocks() // the server reports an unreadable directory
		r := blockReader{subject: subject, next: first, last: last, in: bufio.NewReaderSize(nil, readBufferSize)}
		for _, b := range l.blocks {
			if !r.read(b.file, yield) {
				return
			}
		}
	}
}

// blockReader reads consecutive sequences from the blocks of one stream.
type blockReader struct {
	subject    string
	next, last uint64 // the sequences that remain to be read
	in         *bufio.Reader
	record     []byte // reused buffer
}

// read yields the requested messages of one block. It reports whether the next block must be read.
func (r *blockReader) read(block string, yield func(uint64, []byte) bool) bool {
	f, err := os.Open(block)
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // only read from
	r.in.Reset(f)
	for r.next <= r.last {
		head, err := r.in.Peek(recordHeaderSize + len(r.subject))
		if err != nil {
			return len(head) == 0
		}
		size, seq := int(binary.LittleEndian.Uint32(head)&^hasHeaders), binary.LittleEndian.Uint64(head[4:])
		if size < recordHeaderSize+hashSize || size > maxRecordSize || seq&sequenceFlags == 0 && seq > r.next {
			return false
		}
		isNext := seq == r.next // false for earlier messages, erased ones and tombstones
		if isNext {
			r.next++
		}
		if !isNext || !r.matches(head) {
			if r.skip(f, size) != nil {
				return false
			}
		} else if body, ok := r.readBody(size); !ok || !yield(seq, body) {
			return false
		}
	}
	return false
}

// matches reports whether the record that starts with head has the requested subject.
func (r *blockReader) matches(head []byte) bool {
	return r.subject == "" || int(binary.LittleEndian.Uint16(head[20:])) == len(r.subject) && string(head[recordHeaderSize:]) == r.subject
}

// skip advances by size bytes without reading them from f.
func (r *blockReader) skip(f *os.File, size int) error {
	if size <= r.in.Buffered() {
		_, err := r.in.Discard(size)
		return err
	}
	_, err := f.Seek(int64(size-r.in.Buffered()), io.SeekCurrent)
	r.in.Reset(f)
	return err
}

// readBody reads a record of size bytes and returns its body. ok is false if the record is incomplete.
func (r *blockReader) readBody(size int) (body []byte, ok bool) {
	r.record = slices.Grow(r.record[:0], size)[:size]
	if _, err := io.ReadFull(r.in, r.record); err != nil {
		return nil, false
	}
	start, end := recordHeaderSize+int64(binary.LittleEndian.Uint16(r.record[20:])), int64(size-hashSize)
	if binary.LittleEndian.Uint32(r.record)&hasHeaders != 0 && start <= end {
		start += 4 + int64(binary.LittleEndian.Uint32(r.record[start:]))
	}
	if start > end {
		return nil, false
	}
	return r.record[start:end], true
}
