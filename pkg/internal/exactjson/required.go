package exactjson

import (
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"reflect"
	"slices"
	"strings"
)

var errMissing = errors.New("the field is missing: send it, or make it optional with a pointer or the tag omitzero")

// UnmarshalStandard decodes data with encoding/json, which ignores unknown fields and the case of names. Unlike that
// package, it returns an error if a required field would stay zero because it is missing or null.
func UnmarshalStandard[T any](data []byte) (T, error) {
	var value T
	if err := json.Unmarshal(data, &value); err != nil {
		return value, err
	}
	r := newReader(data)
	r.acceptsAnyName = true
	return value, r.checkRequired(shapeOf(reflect.TypeFor[T]()), 0)
}

// checkRequired reads the next value, which encoding/json has decoded into the shape s. It returns an error if that lacks a
// required field at any depth.
func (r reader) checkRequired(s *shape, depth int) error {
	switch kind, next := s.Kind(), r.PeekKind(); {
	case depth > maxDepth || s.isCustom:
	case kind == reflect.Struct:
		return r.checkRequiredFields(s, depth)
	case next == jsontext.KindNull:
	case kind == reflect.Pointer:
		return r.checkRequired(s.elem, depth+1)
	case kind == reflect.Map:
		return r.eachMember(func([]byte) error { return r.checkRequired(s.elem, depth+1) })
	case next == jsontext.KindBeginArray && s.elem != nil:
		_, err := r.eachElement(func(i int) error {
			if kind == reflect.Array && i >= s.Len() {
				return r.SkipValue() // encoding/json has discarded it
			}
			return r.checkRequired(s.elem, depth+1)
		})
		return err
	}
	return r.SkipValue()
}

// checkRequiredFields checks no field if their names are ambiguous, which only encoding/json resolves.
func (r reader) checkRequiredFields(s *shape, depth int) error {
	isSet, i := make([]bool, len(s.fields)), -1
	if r.skipNull() {
		return checkSet(s.fields, isSet)
	}
	err := r.eachMember(func(name []byte) error {
		if i = findField(s.fields, name, i+1); i < 0 {
			i = slices.IndexFunc(s.fields, func(f field) bool { return !f.isHidden && strings.EqualFold(f.name, string(name)) })
		}
		if i < 0 || r.PeekKind() == jsontext.KindNull && !s.fields[i].shape.holdsNull() {
			return r.SkipValue()
		}
		isSet[i] = true
		return r.checkRequired(s.fields[i].shape, depth+1)
	})
	if err != nil {
		return err
	}
	return checkSet(s.fields, isSet)
}

// checkSet returns an error for the first required field that is not set.
func checkSet(fields []field, isSet []bool) error {
	for i := range fields {
		if fields[i].isRequired && !isSet[i] {
			return inField(fields[i].name, errMissing)
		}
	}
	return nil
}

// holdsNull reports whether encoding/json can write null for a value of this shape.
func (s *shape) holdsNull() bool {
	kind := s.Kind()
	return kind == reflect.Pointer || kind == reflect.Interface || kind == reflect.Slice || kind == reflect.Map ||
		s.isCustom && s.Type != timeType
}
