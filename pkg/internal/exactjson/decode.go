package exactjson

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// decoder holds the settings of one conversion from JSON.
type decoder struct {
	ignoresUnknown bool // a member without a field is not an error
	allowsMissing  bool // a required field without a member is not an error
}

// decode stores valid JSON in v, which must be settable and zero.
func (d decoder) decode(data []byte, v reflect.Value, depth int) error {
	switch data = bytes.TrimSpace(data); {
	case depth > maxDepth:
		return errTooDeep
	case isCustom(v.Type()):
		return d.decodeCustom(data, v, depth)
	default:
		return d.decodeKind(data, v, depth)
	}
}

// decodeKind is like decode, but ignores the methods of v.
func (d decoder) decodeKind(data []byte, v reflect.Value, depth int) error {
	switch v.Kind() {
	case reflect.Pointer:
		if kindOf(data) == kindNull {
			return nil
		}
		v.Set(reflect.New(v.Type().Elem()))
		return d.decode(data, v.Elem(), depth+1)
	case reflect.Interface:
		return d.decodeInterface(data, v, depth)
	case reflect.Struct:
		return d.decodeStruct(data, v, depth)
	case reflect.Map:
		return d.decodeMap(data, v, depth)
	case reflect.Slice, reflect.Array:
		return d.decodeList(data, v, depth)
	default:
		return decodeScalar(data, v)
	}
}

// dynamicTypes has the type that an empty interface receives for each kind of JSON value.
var dynamicTypes = map[kind]reflect.Type{
	kindBoolean: reflect.TypeFor[bool](),
	kindNumber:  reflect.TypeFor[float64](),
	kindString:  reflect.TypeFor[string](),
	kindArray:   reflect.TypeFor[[]any](),
	kindObject:  reflect.TypeFor[map[string]any](),
}

func (d decoder) decodeInterface(data []byte, v reflect.Value, depth int) error {
	if kindOf(data) == kindNull {
		return nil
	}
	if v.NumMethod() > 0 {
		return unsupported(v.Type())
	}
	value := reflect.New(dynamicTypes[kindOf(data)]).Elem()
	err := d.decode(data, value, depth)
	v.Set(value)
	return err
}

func (d decoder) decodeStruct(data []byte, v reflect.Value, depth int) error {
	fields, err := fieldsOf(v.Type())
	if err != nil {
		return err
	}
	seen := make([]*field, 0, 16)
	err = eachMember(data, func(name string, value []byte) error {
		f := findField(fields, name)
		seen = append(seen, f)
		switch {
		case f == nil && d.ignoresUnknown:
			return nil
		case f == nil:
			return errUnknown
		case f.isQuoted && kindOf(value) != kindNull:
			text, err := parseString(value)
			if err != nil {
				return err
			}
			return d.decodeUnquoted(text, v.FieldByIndex(f.index), depth+1)
		default:
			return d.decode(value, v.FieldByIndex(f.index), depth+1)
		}
	})
	if err != nil || d.allowsMissing {
		return err
	}
	for i := range fields {
		if f := &fields[i]; f.isRequired && !slices.Contains(seen, f) {
			return inField(f.name, errMissing)
		}
	}
	return nil
}

// decodeUnquoted decodes the JSON that was inside a string.
func (d decoder) decodeUnquoted(text string, v reflect.Value, depth int) error {
	if !isValid([]byte(text)) {
		return fmt.Errorf("the string is not a valid %v", v.Type())
	}
	return d.decode([]byte(text), v, depth)
}

func (d decoder) decodeMap(data []byte, v reflect.Value, depth int) error {
	v.Set(reflect.MakeMap(v.Type()))
	return eachMember(data, func(name string, value []byte) error {
		key, element := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		if !isIntegerKey(key) {
			name = string(appendString(nil, name))
		}
		if err := d.decodeUnquoted(name, key, depth+1); err != nil {
			return fmt.Errorf("invalid map key: %w", err)
		}
		if v.MapIndex(key).IsValid() {
			return errDuplicate
		}
		err := d.decode(value, element, depth+1)
		v.SetMapIndex(key, element)
		return err
	})
}

func (d decoder) decodeList(data []byte, v reflect.Value, depth int) error {
	if isBytes(v.Type()) {
		return decodeBytes(data, v)
	}
	if err := expect(data, kindArray); err != nil {
		return err
	}
	elements := split(data)
	if v.Kind() == reflect.Slice {
		v.Set(reflect.MakeSlice(v.Type(), len(elements), len(elements)))
	}
	if len(elements) != v.Len() {
		return fmt.Errorf("got %d elements, want %d", len(elements), v.Len())
	}
	for i, element := range elements {
		if err := d.decode(element, v.Index(i), depth+1); err != nil {
			return inElement(i, err)
		}
	}
	return nil
}

func decodeBytes(data []byte, v reflect.Value) error {
	text, err := parseString(data)
	if err != nil {
		return err
	}
	decoded, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil {
		return errors.New("the string is not standard padded base64")
	}
	v.SetBytes(decoded)
	return nil
}
