package history

import (
	"bytes"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

// zstdMagic starts the first part of every batch.
var zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// Unpacker decompresses the messages of layout.HistoryStream without the ledgers' descriptors, so its results include
// deleted items. The zero value is ready to use.
type Unpacker struct {
	started     map[string][][]byte // by subject, the parts of a batch that is not complete yet
	isUncovered bool                // a part belongs to no complete batch
}

// Add takes the stream's next message, and returns the encoded values of the batch that it completes, if any. A part can
// occur twice, because a write is repeated after a timeout.
func (u *Unpacker) Add(m *jslog.Message) [][]byte {
	parts := u.started[m.Subject]
	if slices.ContainsFunc(parts, func(p []byte) bool { return bytes.Equal(p, m.Data) }) {
		return nil
	}
	if bytes.HasPrefix(m.Data, zstdMagic) {
		if values, err := unpack([][]byte{m.Data}); err == nil {
			return values
		}
		u.isUncovered, parts = u.isUncovered || len(parts) > 0, nil
	}
	parts = append(parts, slices.Clone(m.Data))
	if values, err := unpack(parts); err == nil {
		delete(u.started, m.Subject)
		return values
	}
	if u.started == nil {
		u.started = map[string][][]byte{}
	}
	u.started[m.Subject] = parts
	return nil
}

// IsComplete reports whether Add has returned the content of every message. That is false for a stream that was read
// while a batch of several parts was being written or deleted.
func (u *Unpacker) IsComplete() bool { return !u.isUncovered && len(u.started) == 0 }
