package ledger

import (
	"errors"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// The ledger uses the Protocol Buffers encoding described in format.proto. The codec is handwritten
// to avoid reflection and temporary allocations. The length of a nested message is a varint padded
// to lengthBytes, which is valid protobuf and can be filled in afterward without a sizing pass. It
// allows up to 256 MiB, which exceeds the maximum frame size.
const lengthBytes = 4

func appendUint(b []byte, num protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, num, protowire.VarintType), v)
}

func appendFixed(b []byte, num protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendFixed64(protowire.AppendTag(b, num, protowire.Fixed64Type), v)
}

func appendString[S ~string | ~[]byte](b []byte, num protowire.Number, v S) []byte {
	if len(v) == 0 {
		return b
	}
	return appendPresent(b, num, v)
}

// appendPresent appends v even if it is empty.
func appendPresent[S ~string | ~[]byte](b []byte, num protowire.Number, v S) []byte {
	b = protowire.AppendTag(b, num, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(len(v)))
	return append(b, v...)
}

// beginNested starts a nested message and returns the offset to pass to endNested.
func beginNested(b []byte, num protowire.Number) ([]byte, int) {
	b = protowire.AppendTag(b, num, protowire.BytesType)
	return append(b, 0, 0, 0, 0), len(b) + lengthBytes
}

func endNested(b []byte, start int) []byte {
	n := len(b) - start
	for i := range lengthBytes {
		b[start-lengthBytes+i] = byte(n>>(7*i)) & 0x7f
		if i < lengthBytes-1 {
			b[start-lengthBytes+i] |= 0x80
		}
	}
	return b
}

var errWire = errors.New("malformed field")

// fields iterates over the fields of an encoded message. After next, num is the field number,
// number or bytes is the value, and raw is the whole encoded field.
type fields struct {
	rest   []byte
	num    int
	typ    protowire.Type
	number uint64
	bytes  []byte
	raw    []byte
	err    error
}

func walk(b []byte) fields { return fields{rest: b} }

func (f *fields) next() bool {
	if len(f.rest) == 0 || f.err != nil {
		return false
	}
	num, typ, n := protowire.ConsumeTag(f.rest)
	if n < 0 {
		return f.fail(protowire.ParseError(n))
	}
	m := f.value(num, typ, f.rest[n:])
	if m < 0 {
		return f.fail(protowire.ParseError(m))
	}
	f.num, f.typ = int(num), typ
	f.raw, f.rest = f.rest[:n+m], f.rest[n+m:]
	return true
}

func (f *fields) value(num protowire.Number, typ protowire.Type, b []byte) (n int) {
	f.number, f.bytes = 0, nil
	switch typ {
	case protowire.VarintType:
		f.number, n = protowire.ConsumeVarint(b)
	case protowire.Fixed64Type:
		f.number, n = protowire.ConsumeFixed64(b)
	case protowire.Fixed32Type:
		var v uint32
		v, n = protowire.ConsumeFixed32(b)
		f.number = uint64(v)
	case protowire.BytesType:
		f.bytes, n = protowire.ConsumeBytes(b)
	default:
		n = protowire.ConsumeFieldValue(num, typ, b)
	}
	return n
}

func (f *fields) fail(err error) bool {
	if f.err == nil {
		f.err = err
	}
	return false
}

// uint returns the field's numeric value. Like the other accessors, it sets f.err if the field has
// the wrong wire type.
func (f *fields) uint() uint64 {
	if f.typ == protowire.BytesType {
		f.fail(fmt.Errorf("%w %d", errWire, f.num))
	}
	return f.number
}

func (f *fields) uint32() uint32 {
	v := f.uint()
	if v > math.MaxUint32 {
		f.fail(fmt.Errorf("%w %d", errWire, f.num))
	}
	return uint32(v)
}

// slice returns the field's bytes, which alias the input.
func (f *fields) slice() []byte {
	if f.typ != protowire.BytesType {
		f.fail(fmt.Errorf("%w %d", errWire, f.num))
	}
	return f.bytes
}

// fixed returns the field's bytes and sets f.err unless their length is n.
func (f *fields) fixed(n int) []byte {
	v := f.slice()
	if len(v) != n {
		f.fail(fmt.Errorf("%w %d", errWire, f.num))
		return make([]byte, n)
	}
	return v
}

// uints appends the field's packed varints to to.
func (f *fields) uints(to []uint64) []uint64 {
	b := f.slice()
	for len(b) > 0 {
		v, n := protowire.ConsumeVarint(b)
		if n < 0 {
			f.fail(protowire.ParseError(n))
			return to
		}
		to, b = append(to, v), b[n:]
	}
	return to
}
