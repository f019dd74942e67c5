package exactjson

import (
	"bytes"
	"encoding/json"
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
	return value, checkRequired(bytes.TrimSpace(data), reflect.TypeFor[T](), 0)
}

// checkRequired returns an error if data, which encoding/json has decoded into a t, lacks a required field at any depth.
func checkRequired(data []byte, t reflect.Type, depth int) error {
	switch kind := t.Kind(); {
	case depth > maxDepth || isCustom(t):
		return nil
	case kind == reflect.Struct:
		return checkRequiredFields(data, t, depth)
	case kindOf(data) == kindNull:
		return nil
	case kind == reflect.Pointer:
		return checkRequired(data, t.Elem(), depth+1)
	case kind == reflect.Map && !isScalar(t.Elem()):
		for member := range slices.Chunk(split(data), 2) {
			if err := checkRequired(member[1], t.Elem(), depth+1); err != nil {
				return inField(strings.Trim(string(member[0]), `"`), err)
			}
		}
	case (kind == reflect.Slice || kind == reflect.Array) && kindOf(data) == kindArray && !isScalar(t.Elem()):
		for i, element := range split(data) {
			if kind == reflect.Array && i == t.Len() {
				break // encoding/json has discarded the rest
			}
			if err := checkRequired(element, t.Elem(), depth+1); err != nil {
				return inElement(i, err)
			}
		}
	}
	return nil
}

func checkRequiredFields(data []byte, t reflect.Type, depth int) error {
	fields, _ := fieldsOf(t) // has none if their names are ambiguous, which only encoding/json resolves
	var members [][]byte
	if kindOf(data) == kindObject {
		members = split(data)
	}
	isSet := make([]bool, len(fields))
	for member := range slices.Chunk(members, 2) {
		name, _ := parseString(member[0]) // an invalid name matches no field
		i := slices.IndexFunc(fields, func(f field) bool { return !f.isHidden && f.name == name })
		if i < 0 {
			i = slices.IndexFunc(fields, func(f field) bool { return !f.isHidden && strings.EqualFold(f.name, name) })
		}
		if i < 0 {
			continue
		}
		declared := t.FieldByIndex(fields[i].index).Type
		if kindOf(member[1]) == kindNull && !holdsNull(declared) {
			continue
		}
		isSet[i] = true
		if err := checkRequired(member[1], declared, depth+1); err != nil {
			return inField(name, err)
		}
	}
	for i := range fields {
		if fields[i].isRequired && !isSet[i] {
			return inField(fields[i].name, errMissing)
		}
	}
	return nil
}

// holdsNull reports whether encoding/json can write null for a value of type t.
func holdsNull(t reflect.Type) bool {
	kind := t.Kind()
	return kind == reflect.Pointer || kind == reflect.Interface || kind == reflect.Slice || kind == reflect.Map ||
		isCustom(t) && t != timeType
}
