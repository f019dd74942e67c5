package exactjson

import (
	"encoding/base64"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"reflect"
)

// decoder holds the input and the settings of one conversion from JSON.
type decoder struct {
	reader

	ignoresUnknown bool // a member without a field is not an error
	allowsMissing  bool // a required field without a member is not an error
}

// decodeText is like decode for a whole JSON text, which replaces d's input.
func (d decoder) decodeText(data []byte, v reflect.Value, s *shape, depth int) error {
	d.reader = newReader(data)
	if err := d.decode(v, s, depth); err != nil || d.isAtEnd() {
		return err
	}
	return ErrMalformed
}

// decode stores the next value in v, which must be settable and zero. s is the shape of v.
func (d decoder) decode(v reflect.Value, s *shape, depth int) error {
	switch {
	case depth > maxDepth:
		return errTooDeep
	case s.isCustom:
		return d.decodeCustom(v, s, depth)
	default:
		return d.decodeKind(v, s, depth)
	}
}

// decodeKind is like decode, but ignores the methods of v.
func (d decoder) decodeKind(v reflect.Value, s *shape, depth int) error {
	switch kind := v.Kind(); {
	case (kind == reflect.Pointer || kind == reflect.Interface) && d.skipNull():
		return nil
	case kind == reflect.Pointer:
		v.Set(reflect.New(s.elem.Type))
		return d.decode(v.Elem(), s.elem, depth+1)
	case kind == reflect.Interface && v.NumMethod() > 0:
		return unsupported(s.Type)
	case kind == reflect.Interface:
		value, err := d.decodeDynamic(depth)
		if err == nil {
			v.Set(reflect.ValueOf(value))
		}
		return err
	case kind == reflect.Struct:
		return d.decodeStruct(v, s, depth)
	case kind == reflect.Map:
		return d.decodeMap(v, s, depth)
	case kind == reflect.Array, kind == reflect.Slice && !s.isBytes:
		return d.decodeList(v, s, depth)
	}
	data, err := d.ReadValue()
	switch {
	case err != nil:
		return err
	case s.isBytes:
		return decodeBytes(data, v)
	default:
		return decodeScalar(data, v)
	}
}

// decodeDynamic returns the next value as an empty interface receives it.
func (d decoder) decodeDynamic(depth int) (any, error) {
	if depth > maxDepth {
		return nil, errTooDeep
	}
	switch d.PeekKind() {
	case jsontext.KindBeginArray:
		list := []any{}
		_, err := d.eachElement(func(int) error {
			element, err := d.decodeDynamic(depth + 1)
			list = append(list, element)
			return err
		})
		return list, err
	case jsontext.KindBeginObject:
		object := map[string]any{}
		return object, d.eachMember(func(name []byte) (err error) {
			before := len(object)
			if object[string(name)], err = d.decodeDynamic(depth + 1); len(object) == before {
				return errDuplicate
			}
			return err
		})
	default:
		data, err := d.ReadValue()
		if err != nil {
			return nil, err
		}
		return dynamicScalar(data)
	}
}

func (d decoder) decodeStruct(v reflect.Value, s *shape, depth int) error {
	if s.fieldsErr != nil {
		return s.fieldsErr
	}
	var unknown names
	seen, i := make([]bool, len(s.fields)), -1
	err := d.eachMember(func(name []byte) error {
		switch i = findField(s.fields, name, i+1); {
		case i < 0 && !d.ignoresUnknown:
			return errUnknown
		case i < 0:
			if err := unknown.add(name); err != nil {
				return err
			}
			return d.SkipValue()
		case seen[i]:
			return errDuplicate
		}
		seen[i] = true
		return d.decodeField(v, &s.fields[i], depth+1)
	})
	if err != nil || d.allowsMissing {
		return err
	}
	return checkSet(s.fields, seen)
}

func (d decoder) decodeField(parent reflect.Value, f *field, depth int) error {
	v := parent.FieldByIndex(f.index)
	if !f.isQuoted || d.PeekKind() == jsontext.KindNull {
		return d.decode(v, f.shape, depth)
	}
	data, err := d.ReadValue()
	if err != nil {
		return err
	}
	text, err := unquote(data)
	if err != nil {
		return err
	}
	return d.decodeUnquoted(text, v, f.shape, depth)
}

// decodeUnquoted decodes the JSON that was inside a string.
func (d decoder) decodeUnquoted(text []byte, v reflect.Value, s *shape, depth int) error {
	if !isValid(text) {
		return fmt.Errorf("the string is not a valid %v", s.Type)
	}
	return d.decodeText(text, v, s, depth)
}

func (d decoder) decodeMap(v reflect.Value, s *shape, depth int) error {
	v.Set(reflect.MakeMap(s.Type))
	key, element := reflect.New(s.key.Type).Elem(), reflect.New(s.elem.Type).Elem()
	return d.eachMember(func(name []byte) error {
		key.SetZero()
		element.SetZero()
		if err := d.decodeKey(name, key, s.key, depth+1); err != nil {
			return fmt.Errorf("invalid map key: %w", err)
		}
		before, err := v.Len(), d.decode(element, s.elem, depth+1)
		v.SetMapIndex(key, element)
		if v.Len() == before {
			return errDuplicate
		}
		return err
	})
}

func (d decoder) decodeKey(name []byte, key reflect.Value, s *shape, depth int) error {
	switch {
	case s.isString():
		key.SetString(string(name))
		return nil
	case s.isInteger():
		return d.decodeUnquoted(name, key, s, depth)
	default:
		return d.decodeText(appendString(nil, string(name)), key, s, depth)
	}
}

func (d decoder) decodeList(v reflect.Value, s *shape, depth int) error {
	n, err := d.eachElement(func(i int) error {
		switch {
		case v.Kind() == reflect.Slice:
			if i == v.Cap() {
				v.Grow(max(i, 4))
			}
			v.SetLen(i + 1)
		case i >= v.Len():
			return d.SkipValue()
		}
		return d.decode(v.Index(i), s.elem, depth+1)
	})
	switch {
	case err == nil && n != v.Len():
		return fmt.Errorf("got %d elements, want %d", n, v.Len())
	case n == 0 && v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(s.Type, 0, 0))
	}
	return err
}

func decodeBytes(data []byte, v reflect.Value) error {
	text, err := unquote(data)
	if err != nil {
		return err
	}
	decoded, err := base64.StdEncoding.Strict().AppendDecode([]byte{}, text)
	if err != nil {
		return errors.New("the string is not standard padded base64")
	}
	v.SetBytes(decoded)
	return nil
}
