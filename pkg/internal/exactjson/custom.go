package exactjson

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// isCustom reports whether t has its own marshaling methods. Only a round trip shows whether those are exact.
func isCustom(t reflect.Type) bool {
	switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
	case json.Marshaler, json.Unmarshaler, encoding.TextMarshaler, encoding.TextUnmarshaler:
		return true
	default:
		return false
	}
}

func encodeCustom(v reflect.Value, depth int) ([]byte, error) {
	data, err := marshalCustom(v, depth)
	if err != nil || v.Type() == rawType {
		return data, err
	}
	restored := reflect.New(v.Type()).Elem()
	if err := new(decoder).decodeCustom(data, restored, depth); err != nil {
		return nil, err
	}
	if !equal(v, restored, depth) {
		return nil, fmt.Errorf("the marshaling methods of %v do not restore an equal value", v.Type())
	}
	return data, nil
}

func marshalCustom(v reflect.Value, depth int) ([]byte, error) {
	switch pointer := addressable(v).Addr().Interface().(type) {
	case json.Marshaler:
		if data, err := pointer.MarshalJSON(); err == nil && isValid(data) {
			return bytes.TrimSpace(data), nil
		}
	case encoding.TextMarshaler:
		if text, err := pointer.MarshalText(); err == nil {
			return encodeScalar(nil, reflect.ValueOf(string(text)))
		}
	default:
		return encodeKind(nil, v, depth)
	}
	return nil, invalidValue(v.Type())
}

// invalidValue replaces the error of a marshaling method, which often quotes the value.
func invalidValue(t reflect.Type) error { return fmt.Errorf("the value is not a valid %v", t) }

func (d decoder) decodeCustom(data []byte, v reflect.Value, depth int) error {
	pointer := v.Addr().Interface()
	switch pointer.(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
	default:
		d.allowsMissing = true // the type's marshaler, not its tags, decides which fields are sent
		return d.decodeKind(data, v, depth)
	}
	if json.Unmarshal(data, pointer) != nil {
		return invalidValue(v.Type())
	}
	kept, err := marshalCustom(v, depth)
	if err != nil {
		return err
	}
	return d.checkKept(data, kept, depth)
}

// emptyValues are the values that the tag option omitempty leaves out.
var emptyValues = []string{null, "false", "0", `""`, "[]", "{}"}

// checkKept returns an error if a custom unmarshaler has dropped a part of data. kept is the encoding of its result.
// The unmarshaler may add defaults, normalize strings and accept several forms.
func (d decoder) checkKept(data, kept []byte, depth int) error {
	switch kind := kindOf(data); {
	case depth > maxDepth:
		return errTooDeep
	case bytes.Equal(data, kept):
		return nil
	case kind == kindNull:
		return expect(data, kindOf(kept))
	case kind == kindString:
		_, err := parseString(data)
		return err
	case kind != kindOf(kept):
		return nil
	case kind == kindNumber && significantDigits(string(data)) != significantDigits(string(kept)):
		return errors.New("the number would be rounded")
	case kind == kindArray:
		return d.checkElementsKept(split(data), split(kept), depth)
	case kind == kindObject:
		return d.checkMembersKept(data, kept, depth)
	default:
		return nil
	}
}

func (d decoder) checkElementsKept(elements, kept [][]byte, depth int) error {
	if len(elements) != len(kept) {
		return fmt.Errorf("got %d elements, want %d", len(elements), len(kept))
	}
	isKept := make(map[string]bool, len(kept)) // a set can return its elements in another order
	for _, element := range kept {
		isKept[string(element)] = true
	}
	for i, element := range elements {
		if isKept[string(element)] {
			continue
		}
		if err := d.checkKept(element, kept[i], depth+1); err != nil {
			return inElement(i, err)
		}
	}
	return nil
}

func (d decoder) checkMembersKept(data, kept []byte, depth int) error {
	var members map[string]json.RawMessage
	if err := json.Unmarshal(kept, &members); err != nil {
		return err
	}
	return eachMember(data, func(name string, value []byte) error {
		switch {
		case members[name] != nil:
			return d.checkKept(value, members[name], depth+1)
		case d.ignoresUnknown, slices.Contains(emptyValues, string(value)):
			return nil
		default:
			return errUnknown
		}
	})
}
