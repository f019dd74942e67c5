package pbwire_test

import (
	"bytes"
	"encoding/hex"
	"math"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

func TestAppend_Encoding(t *testing.T) {
	nested, start := pbwire.BeginNested([]byte{0xaa}, 3)
	for name, c := range map[string]struct {
		got  []byte
		want string
	}{
		"uint":         {pbwire.AppendUint(nil, 1, 300), "08ac02"},
		"zero uint":    {pbwire.AppendUint(nil, 1, 0), ""},
		"fixed":        {pbwire.AppendFixed(nil, 2, 1), "110100000000000000"},
		"zero fixed":   {pbwire.AppendFixed(nil, 2, 0), ""},
		"string":       {pbwire.AppendString(nil, 1, "a"), "0a0161"},
		"empty string": {pbwire.AppendString(nil, 1, ""), ""},
		"present":      {pbwire.AppendPresent(nil, 1, ""), "0a00"},
		"varints":      {pbwire.AppendVarints(nil, 1, []uint64{0, 128}), "0a83808000008001"},
		"no varints":   {pbwire.AppendVarints(nil, 1, nil), ""},
		"nested":       {pbwire.EndNested(append(nested, 7), start), "aa1a8180800007"},
	} {
		if got := hex.EncodeToString(c.got); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestEndNested_EncodesLengthsOfEverySize(t *testing.T) {
	for _, n := range []int{0, 127, 128, 1 << 14, 1<<21 + 1} {
		b, start := pbwire.BeginNested(nil, 1)
		r := pbwire.NewReader(pbwire.EndNested(append(b, make([]byte, n)...), start))
		if !r.Next() || len(r.Slice()) != n || len(r.Rest) != 0 {
			t.Errorf("got %d bytes, %d left and error %v, want %d bytes", len(r.Bytes), len(r.Rest), r.Err, n)
		}
	}
}

func TestReader_ReadsFieldsInOrder(t *testing.T) {
	first := pbwire.AppendUint(nil, 1, math.MaxUint32)
	r := pbwire.NewReader(pbwire.AppendVarints(slices.Clone(first), 9, []uint64{1, 1 << 40}))
	if !r.Next() || r.Num != 1 || r.Uint32() != math.MaxUint32 || !bytes.Equal(r.Raw, first) {
		t.Errorf("got %+v, want field 1", r)
	}
	if want := []uint64{5, 1, 1 << 40}; !r.Next() || r.Num != 9 || !slices.Equal(r.Uints([]uint64{5}), want) {
		t.Errorf("got %+v, want field 9 to extend the list to %v", r, want)
	}
	if r.Next() || r.Err != nil {
		t.Errorf("got %+v, want the end of the input", r)
	}
}

func TestReader_StopsAtMalformedField(t *testing.T) {
	number, text := pbwire.AppendUint(nil, 1, 1<<32), pbwire.AppendString(nil, 1, "\x80")
	for name, c := range map[string]struct {
		field []byte
		read  func(*pbwire.Reader)
	}{
		"field number 0":      {[]byte{0}, nil},
		"length past the end": {[]byte{0x0a, 0x7f}, nil},
		"bytes as a number":   {text, func(r *pbwire.Reader) { r.Uint() }},
		"number as bytes":     {number, func(r *pbwire.Reader) { r.Slice() }},
		"overflow":            {number, func(r *pbwire.Reader) { r.Uint32() }},
		"wrong length":        {text, func(r *pbwire.Reader) { _ = [16]byte(r.Fixed(16)) }},
		"truncated varint":    {text, func(r *pbwire.Reader) { r.Uints(nil) }},
	} {
		r := pbwire.NewReader(slices.Concat(c.field, number))
		if r.Next() && c.read != nil {
			c.read(&r)
		}
		if r.Err == nil || r.Next() {
			t.Errorf("%s: got error %v, want an error and no further field", name, r.Err)
		}
	}
}
