package exactjson

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"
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

func encodeCustom(b []byte, v reflect.Value, s *shape, depth int) ([]byte, error) {
	if s.Type == timeType {
		return encodeTime(b, v)
	}
	data, err := marshalCustom(v, s, depth)
	if err != nil {
		return nil, err
	}
	if s.Type != rawType {
		restored := reflect.New(s.Type).Elem()
		if err := new(decoder).decodeText(data, restored, s, depth); err != nil {
			return nil, err
		}
		if !equal(v, restored, depth) {
			return nil, notRestored(s.Type)
		}
	}
	return append(b, data...), nil
}

// encodeTime needs no round trip, because only the seconds of a zone's offset can be lost.
func encodeTime(b []byte, v reflect.Value) ([]byte, error) {
	t, _ := reflect.TypeAssert[time.Time](v)
	b, err := t.AppendText(append(b, '"'))
	if err != nil {
		return nil, invalidValue(timeType)
	}
	if _, offset := t.Zone(); offset%60 != 0 {
		return nil, notRestored(timeType)
	}
	return append(b, '"'), nil
}

func notRestored(t reflect.Type) error {
	return fmt.Errorf("the marshaling methods of %v do not restore an equal value", t)
}

func marshalCustom(v reflect.Value, s *shape, depth int) ([]byte, error) {
	switch pointer := addressable(v).Addr().Interface().(type) {
	case json.Marshaler:
		if data, err := pointer.MarshalJSON(); err == nil && isValid(data) {
			return bytes.TrimSpace(data), nil
		}
	case encoding.TextMarshaler:
		if text, err := pointer.MarshalText(); err == nil {
			return encodeString(nil, string(text))
		}
	default:
		return encodeKind(nil, v, s, depth)
	}
	return nil, invalidValue(s.Type)
}

// invalidValue replaces the error of a marshaling method, which often quotes the value.
func invalidValue(t reflect.Type) error { return fmt.Errorf("the value is not a valid %v", t) }

func (d decoder) decodeCustom(v reflect.Value, s *shape, depth int) error {
	var unmarshal func(data []byte) error
	switch pointer := v.Addr().Interface().(type) {
	case json.Unmarshaler:
		unmarshal = pointer.UnmarshalJSON
	case encoding.TextUnmarshaler:
		unmarshal = func(data []byte) error { return json.Unmarshal(data, pointer) }
	default:
		d.allowsMissing = true // the type's marshaler, not its tags, decides which fields are sent
		return d.decodeKind(v, s, depth)
	}
	data, err := d.ReadValue()
	if err != nil {
		return err
	}
	if unmarshal(slices.Clip(data)) != nil {
		return invalidValue(s.Type)
	}
	kept, err := marshalCustom(v, s, depth)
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
		_, err := unquote(data)
		return err
	case kind != kindOf(kept):
		return nil
	case kind == kindNumber && significantDigits(string(data)) != significantDigits(string(kept)):
		return errors.New("the number would be rounded")
	case kind == kindArray:
		return d.checkElementsKept(elementsOf(data), elementsOf(kept), depth)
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
	var seen names
	r := newReader(data)
	return r.eachMember(func(name []byte) error {
		value, err := r.ReadValue()
		switch err = cmp.Or(err, seen.add(name)); {
		case err != nil:
			return err
		case members[string(name)] != nil:
			return d.checkKept(value, members[string(name)], depth+1)
		case d.ignoresUnknown, slices.Contains(emptyValues, string(value)):
			return nil
		default:
			return errUnknown
		}
	})
}
