package exactjson

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// maxPooledBuffer keeps one large value from occupying memory for long.
const maxPooledBuffer = 1 << 20

var buffers = sync.Pool{New: func() any { return new([]byte) }}

func marshal(v reflect.Value) ([]byte, error) {
	buffer, _ := buffers.Get().(*[]byte)
	defer buffers.Put(buffer)
	data, err := encode((*buffer)[:0], v, shapeOf(v.Type()), 0)
	if err != nil || cap(data) > maxPooledBuffer {
		*buffer = nil
		return data, err
	}
	*buffer = data
	return bytes.Clone(data), nil
}

// encode appends the JSON form of v to b. s is the shape of v. The result is nil if there is an error.
func encode(b []byte, v reflect.Value, s *shape, depth int) ([]byte, error) {
	switch {
	case depth > maxDepth:
		return nil, errTooDeep
	case s.isCustom:
		return encodeCustom(b, v, s, depth)
	default:
		return encodeKind(b, v, s, depth)
	}
}

// encodeKind is like encode, but ignores the methods of v.
func encodeKind(b []byte, v reflect.Value, s *shape, depth int) ([]byte, error) {
	switch v.Kind() {
	case reflect.Pointer:
		return encodePointer(b, v, s, depth)
	case reflect.Interface:
		return encodeDynamic(b, v.Interface(), depth)
	case reflect.Struct:
		return encodeStruct(b, v, s, depth)
	case reflect.Map:
		return encodeMap(b, v, s, depth)
	case reflect.Slice, reflect.Array:
		if s.isBytes {
			return append(base64.StdEncoding.AppendEncode(append(b, '"'), v.Bytes()), '"'), nil
		}
		return encodeArray(b, v.Len(), func(b []byte, i int) ([]byte, error) { return encode(b, v.Index(i), s.elem, depth+1) })
	default:
		return encodeScalar(b, v)
	}
}

func encodePointer(b []byte, v reflect.Value, s *shape, depth int) ([]byte, error) {
	if v.IsNil() {
		return append(b, null...), nil
	}
	start := len(b)
	b, err := encode(b, v.Elem(), s.elem, depth+1)
	if err == nil && string(b[start:]) == null {
		return nil, errors.New("a pointer to a null value would arrive as a nil pointer")
	}
	return b, err
}

// encodeDynamic encodes the value of an interface, which must have one of the types that decodeDynamic returns.
func encodeDynamic(b []byte, value any, depth int) ([]byte, error) {
	if depth > maxDepth {
		return nil, errTooDeep
	}
	switch v := value.(type) {
	case nil:
		return append(b, null...), nil
	case bool:
		return strconv.AppendBool(b, v), nil
	case float64:
		return encodeFloat(b, v, 64)
	case string:
		return encodeString(b, v)
	case []any:
		return encodeArray(b, len(v), func(b []byte, i int) ([]byte, error) { return encodeDynamic(b, v[i], depth+1) })
	case map[string]any:
		names := slices.AppendSeq(make([]string, 0, len(v)), maps.Keys(v))
		slices.Sort(names)
		return encodeObject(b, len(names), func(i int) string { return names[i] },
			func(b []byte, i int) ([]byte, error) { return encodeDynamic(b, v[names[i]], depth+1) })
	default:
		return nil, fmt.Errorf("an interface would lose the type %T: declare the field with that type", value)
	}
}

func encodeStruct(b []byte, v reflect.Value, s *shape, depth int) (_ []byte, err error) {
	if s.fieldsErr != nil {
		return nil, s.fieldsErr
	}
	b = append(b, '{')
	for i := range s.fields {
		f := &s.fields[i]
		value := v.FieldByIndex(f.index)
		if f.isHidden && !value.IsZero() {
			return nil, inField(f.name, errors.New(`a field that is unexported or tagged "-" would be lost: export it or leave it zero`))
		}
		if f.isHidden || f.omits(value) {
			continue
		}
		b = append(appendComma(b), f.prefix...)
		start := len(b)
		if b, err = encode(b, value, f.shape, depth+1); err != nil {
			return nil, inField(f.name, err)
		}
		if f.isQuoted && string(b[start:]) != null {
			b = appendString(b[:start], string(b[start:]))
		}
	}
	return append(b, '}'), nil
}

func encodeMap(b []byte, v reflect.Value, s *shape, depth int) ([]byte, error) {
	type member struct {
		name  string
		value reflect.Value
	}
	members := make([]member, 0, v.Len())
	for key, value := range v.Seq2() {
		name, err := encodeKey(key, s.key, depth+1)
		if err != nil {
			return nil, fmt.Errorf("invalid map key: %w", err)
		}
		members = append(members, member{name, value})
	}
	slices.SortFunc(members, func(x, y member) int { return strings.Compare(x.name, y.name) })
	if members = slices.CompactFunc(members, func(x, y member) bool { return x.name == y.name }); len(members) < v.Len() {
		return nil, errors.New("two map keys have the same JSON form")
	}
	return encodeObject(b, len(members), func(i int) string { return members[i].name },
		func(b []byte, i int) ([]byte, error) { return encode(b, members[i].value, s.elem, depth+1) })
}

func encodeKey(key reflect.Value, s *shape, depth int) (string, error) {
	if s.isString() {
		return key.String(), nil
	}
	data, err := encode(nil, key, s, depth)
	if err != nil || s.isInteger() {
		return string(data), err
	}
	return parseString(data)
}

func encodeObject(b []byte, n int, name func(i int) string, value func(b []byte, i int) ([]byte, error)) (_ []byte, err error) {
	b = append(b, '{')
	for i := range n {
		if b, err = encodeString(appendComma(b), name(i)); err != nil {
			return nil, fmt.Errorf("invalid map key: %w", err)
		}
		if b, err = value(append(b, ':'), i); err != nil {
			return nil, inField(name(i), err)
		}
	}
	return append(b, '}'), nil
}

func encodeArray(b []byte, n int, element func(b []byte, i int) ([]byte, error)) (_ []byte, err error) {
	b = append(b, '[')
	for i := range n {
		if b, err = element(appendComma(b), i); err != nil {
			return nil, inElement(i, err)
		}
	}
	return append(b, ']'), nil
}

// appendComma appends a comma, unless b ends with the start of an object or array.
func appendComma(b []byte) []byte {
	if last := b[len(b)-1]; last == '{' || last == '[' {
		return b
	}
	return append(b, ',')
}
