package exactjson

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
)

// reader reads the values of one JSON text in a single pass. The slices that it returns are parts of that text.
type reader struct {
	*jsontext.Decoder

	acceptsAnyName bool // a name that is not valid Unicode is read as an empty one
}

// lenient leaves lone surrogates and repeated names to the callers, whose errors name the field.
var lenient = []jsontext.Options{jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true)}

func newReader(data []byte) reader {
	return reader{Decoder: jsontext.NewDecoder(bytes.NewBuffer(data), lenient...)}
}

// isAtEnd reports whether only space follows.
func (r reader) isAtEnd() bool {
	_, err := r.ReadToken()
	return errors.Is(err, io.EOF)
}

// skipNull reads the next value if it is null, and reports whether it did.
func (r reader) skipNull() bool { return r.PeekKind() == jsontext.KindNull && r.SkipValue() == nil }

// eachElement calls read for each element of the next value, which must be an array, and returns their number. read must
// read the element.
func (r reader) eachElement(read func(i int) error) (n int, _ error) {
	if err := r.open(kindArray); err != nil {
		return 0, err
	}
	for ; r.PeekKind() != jsontext.KindEndArray; n++ {
		if err := read(n); err != nil {
			return n, inElement(n, err)
		}
	}
	_, err := r.ReadToken()
	return n, err
}

// eachMember is like eachElement for the values of an object. It adds the member's name to the error of read.
func (r reader) eachMember(read func(name []byte) error) error {
	if err := r.open(kindObject); err != nil {
		return err
	}
	for r.PeekKind() != jsontext.KindEndObject {
		quoted, err := r.ReadValue()
		if err != nil {
			return err
		}
		name, err := unquote(quoted)
		if err != nil && !r.acceptsAnyName {
			return fmt.Errorf("invalid key: %w", err)
		}
		if err := read(name); err != nil {
			return inField(string(name), err)
		}
	}
	_, err := r.ReadToken()
	return err
}

func (r reader) open(want kind) error {
	token, err := r.ReadToken()
	if err != nil {
		return err
	}
	return expect([]byte{byte(token.Kind())}, want)
}

// names finds the repeated names of an object.
type names map[string]bool

func (n *names) add(name []byte) error {
	if (*n)[string(name)] {
		return errDuplicate
	}
	if *n == nil {
		*n = names{}
	}
	(*n)[string(name)] = true
	return nil
}
