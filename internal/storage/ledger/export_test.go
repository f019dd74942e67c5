package ledger

import "github.com/waybill-mq/waybill/internal/wire/format"

// SetFeature makes this ledger require f for records of kind k.
func (l *Ledger) SetFeature(k Kind, f format.Feature) {
	table := kinds
	table[k].feature = f
	l.kinds = &table
}

// FrameAfter returns an intact frame that follows previous, with one record of the given kind.
func FrameAfter(previous []byte, level format.Level, kind Kind) ([]byte, error) {
	h, _, err := decodeFrame(previous)
	h.level, h.first, h.count = level, h.next(), 1
	return sealFrame(appendRecord(appendFrameHeader(nil, &h), &record{kind: kind, name: "name"})), err
}

// LowWatermarkSeq returns the oldest sequence that the ledger of a frame still needs.
func LowWatermarkSeq(frame []byte) uint64 {
	h, _, _ := decodeFrame(frame)
	return h.lowWatermarkSeq
}
