package exactjson

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
)

// The functions in this file take valid JSON without surrounding space.

// kind is the kind of a JSON value, as errors name it.
type kind string

const (
	kindNull    kind = null
	kindBoolean kind = "a boolean"
	kindNumber  kind = "a number"
	kindString  kind = "a string"
	kindArray   kind = "an array"
	kindObject  kind = "an object"
)

var errDuplicate = errors.New("the key appears twice")

func kindOf(data []byte) kind {
	switch data[0] {
	case 'n':
		return kindNull
	case 't', 'f':
		return kindBoolean
	case '"':
		return kindString
	case '[':
		return kindArray
	case '{':
		return kindObject
	default:
		return kindNumber
	}
}

func expect(data []byte, want kind) error {
	if got := kindOf(data); got != want {
		return fmt.Errorf("got %s, want %s", got, want)
	}
	return nil
}

// elementsOf returns the elements of an array.
func elementsOf(data []byte) (elements [][]byte) {
	r := newReader(data)
	_, _ = r.eachElement(func(int) error { // the array is valid
		element, err := r.ReadValue()
		elements = append(elements, element)
		return err
	})
	return elements
}

// unquote returns the text of a string, which can be a part of data.
func unquote(data []byte) ([]byte, error) {
	if err := expect(data, kindString); err != nil {
		return nil, err
	}
	if bytes.IndexByte(data, '\\') < 0 {
		return data[1 : len(data)-1], nil
	}
	text, err := jsontext.AppendUnquote(nil, data)
	if err != nil { // a lone surrogate
		return nil, errors.New("the string is not valid Unicode")
	}
	return text, nil
}

func parseString(data []byte) (string, error) {
	text, err := unquote(data)
	return string(text), err
}

// appendString appends valid UTF-8 as a JSON string. It does not escape HTML, which would inflate a page.
func appendString(b []byte, text string) []byte {
	b, _ = jsontext.AppendQuote(b, text)
	return b
}

// Scalar is a member of an object whose value is neither an array nor an object.
type Scalar struct {
	Name  string
	Value []byte // JSON
}

// AppendTo appends the member to b, as "name":value.
func (s Scalar) AppendTo(b []byte) []byte {
	b = append(appendString(b, s.Name), ':')
	return append(b, s.Value...)
}

// Scalars returns the top-level scalars of an object that Marshal has returned, in their order.
func Scalars(object []byte) (scalars []Scalar) {
	r := newReader(object)
	_ = r.eachMember(func(name []byte) error { // the object is valid
		value, err := r.ReadValue()
		if err == nil && kindOf(value) != kindArray && kindOf(value) != kindObject {
			scalars = append(scalars, Scalar{Name: string(name), Value: value})
		}
		return err
	})
	return scalars
}
