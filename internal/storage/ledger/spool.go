package ledger

import (
	"bytes"
	"cmp"
	"context"
	"os"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// spool is the append-only scratch file of a Resharder. Its methods record their first error in err.
type spool struct {
	file *os.File
	size int64
	err  error

	cachedAt extent // of the last read, which the entries of a topic's message repeat
	cached   []byte
}

// extent is a range of bytes in a spool.
type extent struct{ offset, size int64 }

type spooledFrame struct {
	extent
	seq uint64
}

// spooledEntry locates the records that hold an entry's message and its current Meta.
type spooledEntry struct {
	queue         string
	message, meta extent
	nth           uint16
}

func (s *spool) write(b []byte) extent {
	at := extent{s.size, int64(len(b))}
	_, err := s.file.WriteAt(b, at.offset)
	s.size, s.err = s.size+at.size, cmp.Or(s.err, err)
	return at
}

func (s *spool) read(at extent) []byte {
	if at != s.cachedAt {
		s.cachedAt, s.cached = at, make([]byte, at.size)
		_, err := s.file.ReadAt(s.cached, at.offset)
		s.err = cmp.Or(s.err, err)
	}
	return s.cached
}

func (s *spool) content(at extent, nth uint16) content {
	c, err := contentOf(s.read(at), nth)
	s.err = cmp.Or(s.err, err)
	return c
}

// spooledLedger is the state of a ledger whose log is in a spool.
type spooledLedger struct {
	*state
	records map[uint64][]extent // by the sequence of their frame
}

// replay applies a ledger's frames from its low watermark on.
func (s *spool) replay(ctx context.Context, name string, log []spooledFrame) (spooledLedger, error) {
	l := spooledLedger{newState(), map[uint64][]extent{}}
	if len(log) == 0 {
		return l, nil
	}
	newest, _, err := decodeFrame(s.read(log[len(log)-1].extent))
	if err != nil {
		return l, cmp.Or(s.err, err)
	}
	t := recovery{ledger: name, state: l.state, nextOrdinal: newest.lowWatermark}
	for _, f := range log {
		if f.seq < newest.lowWatermarkSeq {
			continue
		}
		data := s.read(f.extent)
		if err := cmp.Or(s.err, context.Cause(ctx), t.applyFrame(jslog.Frame{Seq: f.seq, Data: data})); err != nil {
			return l, err
		}
		for fields := pbwire.NewReader(data[crcBytes:]); fields.Next(); {
			if fields.Num == fieldRecord {
				size := int64(len(fields.Slice()))
				l.records[f.seq] = append(l.records[f.seq], extent{f.offset + f.size - int64(len(fields.Rest)) - size, size})
			}
		}
	}
	return l, nil
}

func (l spooledLedger) locate(e *Entry) spooledEntry {
	meta := e.metaRequest(0)
	return spooledEntry{e.Queue.Name, l.records[e.at.seq][e.index], l.records[meta.seq][meta.index], meta.nth}
}

// logBuilder collects the records of a new ledger in a spool.
type logBuilder struct {
	spool      *spool
	frameBytes int // a frame is larger only if it has one record
	frames     []builtFrame
	bytes      uint64
	lastKey    Key
	numbers    map[string]uint64 // the last handover number, by destination

	// The following fields hold the unfinished frame.
	buf     []byte
	records uint64

	// The following fields hold the unfinished record. Its entries share one copy of their message.
	message   extent
	to        []encodedRecipient
	metaBytes int
}

// builtFrame is a frame without its header.
type builtFrame struct {
	extent
	records uint64
}

// addEntry stores e under the next key. If dest is set, e is in a handover to that ledger.
func (b *logBuilder) addEntry(e spooledEntry, dest string) {
	if e.message != b.message || b.metaBytes > b.frameBytes {
		b.flushEntries()
	}
	b.lastKey++
	to := encodedRecipient{key: b.lastKey, meta: bytes.Clone(b.spool.content(e.meta, e.nth).meta)}
	if dest != "" {
		b.numbers[dest]++
		to.out = &handover{dest: dest, number: b.numbers[dest]}
	}
	b.message, b.to, b.metaBytes = e.message, append(b.to, to), b.metaBytes+len(to.meta)+3*keyBytes
}

func (b *logBuilder) flushEntries() {
	if len(b.to) > 0 {
		b.add(appendRewrite(nil, b.spool.content(b.message, 0).message, b.to))
		b.to, b.metaBytes = nil, 0
	}
}

func (b *logBuilder) add(encoded []byte) {
	if len(b.buf)+len(encoded) > b.frameBytes {
		b.flushFrame()
	}
	b.buf, b.records, b.bytes = append(b.buf, encoded...), b.records+1, b.bytes+uint64(len(encoded))
	if len(b.buf) > b.frameBytes {
		b.flushFrame()
	}
}

func (b *logBuilder) flushFrame() {
	if b.records > 0 {
		b.frames = append(b.frames, builtFrame{b.spool.write(b.buf), b.records})
		b.buf, b.records = nil, 0
	}
}
