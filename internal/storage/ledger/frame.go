package ledger

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

const (
	fieldRecord = 15
	// headroom is the number of bytes reserved for the frame header in front of the encoded
	// records.
	headroom = 320
	// MaxName is the maximum length of a ledger name in bytes.
	MaxName = 128
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// header is the header of a frame, the JetStream message that holds the records of one commit.
// Ordinals number a ledger's records consecutively across frames. An accept record, which stores a
// message, uses one ordinal per destination queue.
type header struct {
	level           format.Level // the mesh's format level when the frame was written; 0 is encoded as format.First
	ledger          string
	epoch           uint64
	first           uint64 // ordinal of the first record
	count           uint64 // number of ordinals used
	time            int64  // Unix nanoseconds; see logClock
	lead            int64  // nanoseconds by which time is ahead of the mesh time
	lowWatermark    uint64 // first ordinal of the oldest frame that is still needed
	lowWatermarkSeq uint64 // sequence of that frame; 0 means this frame
	live            uint64 // approximate bytes of live state
}

// crcBytes is the encoded size of the checksum field.
const crcBytes = 5

func appendFrameHeader(b []byte, h *header) []byte {
	b = protowire.AppendTag(b, 1, protowire.Fixed32Type)
	b = append(b, 0, 0, 0, 0)
	b = pbwire.AppendUint(b, 2, uint64(max(h.level, format.First)))
	b = pbwire.AppendString(b, 3, h.ledger)
	b = pbwire.AppendUint(b, 4, h.epoch)
	b = pbwire.AppendUint(b, 5, h.first)
	b = pbwire.AppendUint(b, 6, h.count)
	b = pbwire.AppendFixed(b, 7, uint64(h.time))
	b = pbwire.AppendUint(b, 8, h.lowWatermark)
	b = pbwire.AppendUint(b, 9, h.lowWatermarkSeq)
	b = pbwire.AppendUint(b, 10, h.live)
	return pbwire.AppendUint(b, 11, uint64(h.lead))
}

// sealFrame fills in the checksum.
func sealFrame(frame []byte) []byte {
	binary.LittleEndian.PutUint32(frame[1:], crc32.Checksum(frame[crcBytes:], castagnoli))
	return frame
}

// decodeFrame verifies a frame and returns its header and encoded records. Its error wraps
// ErrNewerFormat if the frame has a higher format level than this build.
func decodeFrame(b []byte) (h header, records []byte, err error) {
	if len(b) < crcBytes || b[0] != 1<<3|byte(protowire.Fixed32Type) {
		return h, nil, fmt.Errorf("not a frame of the log: the data does not start with a checksum field")
	}
	if sum := crc32.Checksum(b[crcBytes:], castagnoli); sum != binary.LittleEndian.Uint32(b[1:]) {
		return h, nil, fmt.Errorf("frame checksum mismatch")
	}
	f := pbwire.NewReader(b[crcBytes:])
	for rest := f.Rest; f.Next(); rest = f.Rest {
		if f.Num == fieldRecord {
			records = rest
			break
		}
		h.decode(&f)
		if h.level > format.Newest { // the remaining fields may have another encoding
			return h, nil, fmt.Errorf("frame of format level %d: %w", h.level, ErrNewerFormat)
		}
	}
	if f.Err != nil {
		return h, nil, f.Err
	}
	if h.level < format.First {
		return h, nil, fmt.Errorf("frame has no format level")
	}
	return h, records, nil
}

func (h *header) decode(f *pbwire.Reader) {
	switch f.Num {
	case 2:
		h.level = format.Level(f.Uint32())
	case 3:
		h.ledger = string(f.Slice())
	case 4:
		h.epoch = f.Uint()
	case 5:
		h.first = f.Uint()
	case 6:
		h.count = f.Uint()
	case 7:
		h.time = int64(f.Uint())
	case 8:
		h.lowWatermark = f.Uint()
	case 9:
		h.lowWatermarkSeq = f.Uint()
	case 10:
		h.live = f.Uint()
	case 11:
		h.lead = int64(f.Uint())
	}
}

// meshTime returns the mesh time of the commit in Unix nanoseconds.
func (h *header) meshTime() int64 { return h.time - h.lead }

// next returns the first ordinal after the frame.
func (h *header) next() uint64 { return h.first + h.count }

// eachRecord calls f with the index and encoding of each record. It stops at the first error.
func eachRecord(records []byte, f func(index uint32, raw []byte) error) error {
	w := pbwire.NewReader(records)
	for i := uint32(0); w.Next(); {
		if w.Num != fieldRecord {
			continue
		}
		if err := f(i, w.Slice()); err != nil {
			return err
		}
		i++
	}
	return w.Err
}
