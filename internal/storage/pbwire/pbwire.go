// Package pbwire reads and writes the Protocol Buffers wire format without reflection or temporary
// allocations.
package pbwire

import (
	"errors"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// LengthBytes is the size of the length of a nested message. The length is a padded varint, which is
// valid protobuf and can be filled in afterward without a sizing pass. It allows up to 256 MiB.
const LengthBytes = 4

// AppendUint appends v as a varint field, unless it is 0.
func AppendUint(b []byte, num protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, num, protowire.VarintType), v)
}

// AppendFixed appends v as a fixed64 field, unless it is 0.
func AppendFixed(b []byte, num protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendFixed64(protowire.AppendTag(b, num, protowire.Fixed64Type), v)
}

// AppendString appends v as a length-delimited field, unless it is empty.
func AppendString[S ~string | ~[]byte](b []byte, num protowire.Number, v S) []byte {
	if len(v) == 0 {
		return b
	}
	return AppendPresent(b, num, v)
}

// AppendPresent appends v even if it is empty.
func AppendPresent[S ~string | ~[]byte](b []byte, num protowire.Number, v S) []byte {
	b = protowire.AppendTag(b, num, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(len(v)))
	return append(b, v...)
}

// BeginNested starts a nested message and returns the offset to pass to EndNested.
func BeginNested(b []byte, num protowire.Number) ([]byte, int) {
	b = protowire.AppendTag(b, num, protowire.BytesType)
	return append(b, 0, 0, 0, 0), len(b) + LengthBytes
}

// EndNested fills in the length of the nested message that began at start.
func EndNested(b []byte, start int) []byte {
	n := len(b) - start
	for i := range LengthBytes {
		b[start-LengthBytes+i] = byte(n>>(7*i)) & 0x7f
		if i < LengthBytes-1 {
			b[start-LengthBytes+i] |= 0x80
		}
	}
	return b
}

var errWire = errors.New("malformed protobuf field")

// Reader iterates over the fields of an encoded message. After Next, Num is the field number, Raw is
// the whole encoded field, and Bytes is the value of a length-delimited field.
type Reader struct {
	Rest   []byte
	Num    int
	typ    protowire.Type
	number uint64
	Bytes  []byte
	Raw    []byte
	Err    error
}

// NewReader returns a Reader positioned before the first field of b.
func NewReader(b []byte) Reader { return Reader{Rest: b} }

// Next advances to the next field. It returns false at the end of the input or after an error.
func (f *Reader) Next() bool {
	if len(f.Rest) == 0 || f.Err != nil {
		return false
	}
	num, typ, n := protowire.ConsumeTag(f.Rest)
	if n < 0 {
		return f.Fail(protowire.ParseError(n))
	}
	m := f.value(num, typ, f.Rest[n:])
	if m < 0 {
		return f.Fail(protowire.ParseError(m))
	}
	f.Num, f.typ = int(num), typ
	f.Raw, f.Rest = f.Rest[:n+m], f.Rest[n+m:]
	return true
}

func (f *Reader) value(num protowire.Number, typ protowire.Type, b []byte) (n int) {
	f.number, f.Bytes = 0, nil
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
		f.Bytes, n = protowire.ConsumeBytes(b)
	default:
		n = protowire.ConsumeFieldValue(num, typ, b)
	}
	return n
}

// Fail records err unless there is an earlier error. It returns false.
func (f *Reader) Fail(err error) bool {
	if f.Err == nil {
		f.Err = err
	}
	return false
}

// Uint returns the field's numeric value. Like the other accessors, it sets f.Err if the field has
// the wrong wire type.
func (f *Reader) Uint() uint64 {
	if f.typ == protowire.BytesType {
		f.Fail(fmt.Errorf("%w %d", errWire, f.Num))
	}
	return f.number
}

// Uint32 is like Uint, but also sets f.Err if the value does not fit.
func (f *Reader) Uint32() uint32 {
	v := f.Uint()
	if v > math.MaxUint32 {
		f.Fail(fmt.Errorf("%w %d", errWire, f.Num))
	}
	return uint32(v)
}

// Slice returns the field's bytes, which alias the input.
func (f *Reader) Slice() []byte {
	if f.typ != protowire.BytesType {
		f.Fail(fmt.Errorf("%w %d", errWire, f.Num))
	}
	return f.Bytes
}

// Fixed returns the field's bytes and sets f.Err unless their length is n.
func (f *Reader) Fixed(n int) []byte {
	v := f.Slice()
	if len(v) != n {
		f.Fail(fmt.Errorf("%w %d", errWire, f.Num))
		return make([]byte, n)
	}
	return v
}

// Uints appends the field's packed varints to to.
func (f *Reader) Uints(to []uint64) []uint64 {
	b := f.Slice()
	for len(b) > 0 {
		v, n := protowire.ConsumeVarint(b)
		if n < 0 {
			f.Fail(protowire.ParseError(n))
			return to
		}
		to, b = append(to, v), b[n:]
	}
	return to
}

// AppendVarints appends numbers as a packed field, unless there are none.
func AppendVarints(b []byte, num protowire.Number, numbers []uint64) []byte {
	if len(numbers) == 0 {
		return b
	}
	b, start := BeginNested(b, num)
	for _, n := range numbers {
		b = protowire.AppendVarint(b, n)
	}
	return EndNested(b, start)
}
