package history

import (
	"cmp"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// Limits of a batch. A read fetches the whole batch, and each batch costs a write and about 700 bytes of memory.
const (
	maxItems      = 1024
	maxValueBytes = 128 << 10 // before compression; a batch with one item can be larger
	maxTableBytes = 48 << 10  // excluding maxSharedBytes
	// maxPartBytes fits into a NATS message with any supported max_payload.
	maxPartBytes = 240 << 10
	// maxBatchBytes exceeds the largest item, and limits the memory that a crafted backup can take.
	maxBatchBytes = 64 << 20
)

// Value is the part of an item that is stored on disk.
type Value struct {
	// Head is the record of an execution, and empty for a result.
	Head []byte
	// Records holds the content of the item's ledger entries.
	Records []Record
}

// Record is the content of a ledger entry.
type Record struct {
	Message *message.Message
	Meta    message.Meta
}

// encode returns v as a protobuf message in which each record's meta follows its message:
//
//	message Value { bytes head = 1; repeated Message message = 2; repeated Meta meta = 3; }
func (v *Value) encode() []byte {
	b := pbwire.AppendString(nil, 1, v.Head)
	for i := range v.Records {
		b = message.AppendMeta(message.Append(b, v.Records[i].Message), 3, &v.Records[i].Meta)
	}
	return b
}

func decodeValue(b []byte) (v Value, err error) {
	var m *message.Message
	f := pbwire.NewReader(b)
	for err == nil && f.Next() {
		switch {
		case f.Num == 1:
			v.Head = slices.Clone(f.Slice())
		case f.Num == 2:
			m, err = message.Decode(f.Slice())
		case f.Num == 3 && m != nil:
			var meta message.Meta
			meta, err = message.DecodeMeta(f.Slice(), message.NoIntern)
			v.Records = append(v.Records, Record{m, meta})
		}
	}
	return v, cmp.Or(err, f.Err)
}

// pack compresses the encoded values of a batch, and returns the content of its parts.
func pack(values [][]byte) [][]byte {
	var all []byte
	for _, v := range values {
		all = pbwire.AppendPresent(all, 1, v)
	}
	// Without concurrency, a codec has no goroutines and need not be closed. It fails only for invalid options.
	encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(maxValueBytes), zstd.WithLowerEncoderMem(true))
	return slices.Collect(slices.Chunk(encoder.EncodeAll(all, nil), maxPartBytes))
}

// unpack reverses pack.
func unpack(parts [][]byte) (values [][]byte, _ error) {
	decoder, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxBatchBytes)) // see pack
	all, err := decoder.DecodeAll(slices.Concat(parts...), nil)
	f := pbwire.NewReader(all)
	for f.Next() {
		values = append(values, f.Slice())
	}
	return values, cmp.Or(err, f.Err)
}

// fill measures a batch that is being collected.
type fill struct{ items, tableBytes, valueBytes int }

// add counts an item and returns true, unless the batch has no room for it.
func (f *fill) add(e *Entry, valueBytes int) bool {
	next := fill{f.items + 1, f.tableBytes + len(e.Key) + len(e.Labels) + len(e.Brief.Own) + maxRowOverhead, f.valueBytes + valueBytes}
	if f.items > 0 && (next.items > maxItems || next.tableBytes > maxTableBytes || next.valueBytes > maxValueBytes) {
		return false
	}
	*f = next
	return true
}
