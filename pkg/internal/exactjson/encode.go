package exactjson

import (
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
)

// encode appends the JSON form of v to b.
func encode(b []byte, v reflect.Value, depth int) ([]byte, error) {
	switch {
	case depth > maxDepth:
		return nil, errTooDeep
	case isCustom(v.Type()):
		data, err := encodeCustom(v, depth)
		return append(b, data...), err
	default:
		return encodeKind(b, v, depth)
	}
}

// encodeKind is like encode, but ignores the methods of v.
func encodeKind(b []byte, v reflect.Value, depth int) ([]byte, error) {
	switch v.Kind() {
	case reflect.Pointer:
		return encodePointer(b, v, depth)
	case reflect.Interface:
		return encodeInterface(b, v, depth)
	case reflect.Struct:
		return encodeStruct(b, v, depth)
	case reflect.Map:
		return encodeMap(b, v, depth)
	case reflect.Slice, reflect.Array:
		return encodeList(b, v, depth)
	default:
		return encodeScalar(b, v)
	}
}

func encodePointer(b []byte, v reflect.Value, depth int) ([]byte, error) {
	if v.IsNil() {
		return append(b, null...), nil
	}
	start := len(b)
	b, err := encode(b, v.Elem(), depth+1)
	if err == nil && string(b[start:]) == null {
		return nil, errors.New("a pointer to a null value would arrive as a nil pointer")
	}
	return b, err
}

func encodeInterface(b []byte, v reflect.Value, depth int) ([]byte, error) {
	switch v.Interface().(type) {
	case nil:
		return append(b, null...), nil
	case bool, float64, string, []any, map[string]any:
		return encode(b, v.Elem(), depth)
	default:
		return nil, fmt.Errorf("an interface would lose the type %v: declare the field with that type", v.Elem().Type())
	}
}

func encodeStruct(b []byte, v reflect.Value, depth int) ([]byte, error) {
	fields, err := fieldsOf(v.Type())
	if err != nil {
		return nil, err
	}
	b = append(b, '{')
	for _, f := range fields {
		value := v.FieldByIndex(f.index)
		if f.isHidden && !value.IsZero() {
			return nil, inField(f.name, errors.New(`a field that is unexported or tagged "-" would be lost: export it or leave it zero`))
		}
		if f.isHidden || f.omits(value) {
			continue
		}
		b = append(appendString(appendComma(b), f.name), ':')
		start := len(b)
		if b, err = encode(b, value, depth+1); err != nil {
			return nil, inField(f.name, err)
		}
		if f.isQuoted && string(b[start:]) != null {
			b = appendString(b[:start], string(b[start:]))
		}
	}
	return append(b, '}'), nil
}

func encodeMap(b []byte, v reflect.Value, depth int) (_ []byte, err error) {
	values := make(map[string]reflect.Value, v.Len())
	for key, value := range v.Seq2() {
		name, err := encodeKey(key, depth+1)
		if err != nil {
			return nil, fmt.Errorf("invalid map key: %w", err)
		}
		values[name] = value
	}
	if len(values) < v.Len() {
		return nil, errors.New("two map keys have the same JSON form")
	}
	b = append(b, '{')
	for _, name := range slices.Sorted(maps.Keys(values)) {
		b = append(appendString(appendComma(b), name), ':')
		if b, err = encode(b, values[name], depth+1); err != nil {
			return nil, inField(name, err)
		}
	}
	return append(b, '}'), nil
}

func encodeKey(key reflect.Value, depth int) (string, error) {
	data, err := encode(nil, key, depth)
	if err != nil || isIntegerKey(key) {
		return string(data), err
	}
	return parseString(data)
}

func encodeList(b []byte, v reflect.Value, depth int) (_ []byte, err error) {
	if isBytes(v.Type()) {
		b = base64.StdEncoding.AppendEncode(append(b, '"'), v.Bytes())
		return append(b, '"'), nil
	}
	b = append(b, '[')
	for i := range v.Len() {
		if b, err = encode(appendComma(b), v.Index(i), depth+1); err != nil {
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
