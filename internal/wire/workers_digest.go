package wire

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
)

// WorkersDigest identifies a set of worker records, in any order. The zero value is the digest of the empty set.
type WorkersDigest struct{ sum uint64 }

// Add adds the id and revision of a record.
func (d *WorkersDigest) Add(w *Worker) {
	hash := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(w.ID), w.KVRevision))
	d.sum += binary.BigEndian.Uint64(hash[:])
}

// String returns the digest in hexadecimal. The result is never empty.
func (d *WorkersDigest) String() string { return strconv.FormatUint(d.sum, 16) }
