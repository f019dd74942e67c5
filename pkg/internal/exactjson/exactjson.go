// Package exactjson converts Go values to and from JSON, and refuses any value that the conversion would change. It uses
// the struct tags and marshaler interfaces of encoding/json, which itself drops or alters such values silently.
//
// An error names the path of the field, such as items[2].price, and never contains its value.
package exactjson

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"
)

// maxDepth limits the nesting of values, which also ends the traversal of a cycle.
const maxDepth = 200

const null = "null"

var (
	numberType = reflect.TypeFor[json.Number]()
	rawType    = reflect.TypeFor[json.RawMessage]()
	timeType   = reflect.TypeFor[time.Time]()

	errTooDeep = fmt.Errorf("the value is cyclic or nested more than %d levels deep", maxDepth)
	errUnknown = errors.New("unknown field")
)

// ErrMalformed is the error of Unmarshal for data that is not JSON.
var ErrMalformed = errors.New("not valid UTF-8 JSON")

// Marshal returns JSON from which Unmarshal restores an equal value. A nil slice or map equals an empty one, and is
// encoded as one. Two times are equal if they are the same instant.
func Marshal[T any](value T) ([]byte, error) {
	return marshal(reflect.ValueOf(&value).Elem())
}

// MarshalAny is like Marshal for the dynamic type of value.
func MarshalAny(value any) ([]byte, error) {
	if value == nil {
		return []byte(null), nil
	}
	return marshal(addressable(reflect.ValueOf(value)))
}

// Unmarshal returns the value in data, unless T cannot hold all of it or a required field is missing. A field is required
// unless it is a pointer, is tagged omitempty or omitzero, or is part of a type with its own marshaling methods. A time is
// truncated to nanoseconds.
func Unmarshal[T any](data []byte) (T, error) { return unmarshal[T](decoder{}, data) }

// UnmarshalKnown is like Unmarshal, but ignores unknown fields at any depth.
func UnmarshalKnown[T any](data []byte) (T, error) {
	return unmarshal[T](decoder{ignoresUnknown: true}, data)
}

func unmarshal[T any](d decoder, data []byte) (T, error) {
	var value, zero T
	if !utf8.Valid(data) {
		return zero, ErrMalformed
	}
	err := d.decodeText(data, reflect.ValueOf(&value).Elem(), shapeOf(reflect.TypeFor[T]()), 0)
	switch {
	case err == nil:
		return value, nil
	case json.Valid(data):
		return zero, err
	default:
		return zero, ErrMalformed
	}
}

func isValid(data []byte) bool { return json.Valid(data) && utf8.Valid(data) }

// pathError is the refusal of a nested value.
type pathError struct {
	path  string
	cause error
}

func (e *pathError) Error() string {
	return fmt.Sprintf("%.256s: %v", strings.TrimPrefix(e.path, "."), e.cause)
}

func inField(name string, err error) error { return prependPath(fmt.Sprintf(".%.64s", name), err) }

func inElement(index int, err error) error { return prependPath(fmt.Sprintf("[%d]", index), err) }

func prependPath(step string, err error) error {
	if nested, ok := errors.AsType[*pathError](err); ok {
		return &pathError{step + nested.path, nested.cause}
	}
	return &pathError{step, err}
}

func unsupported(t reflect.Type) error { return fmt.Errorf("the type %v has no JSON form", t) }
