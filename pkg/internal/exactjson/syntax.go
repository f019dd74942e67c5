package exactjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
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

// split returns the elements of an array, or the alternating keys and values of an object.
func split(data []byte) (parts [][]byte) {
	body := bytes.TrimSpace(data[1 : len(data)-1])
	if len(body) == 0 {
		return nil
	}
	start, depth, inString := 0, 0, false
	for i := 0; i < len(body); i++ {
		switch c := body[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		case depth == 0 && (c == ',' || c == ':'):
			parts = append(parts, bytes.TrimSpace(body[start:i]))
			start = i + 1
		}
	}
	return append(parts, bytes.TrimSpace(body[start:]))
}

// eachMember calls visit for each member of an object, and adds the member's name to its error.
func eachMember(data []byte, visit func(name string, value []byte) error) error {
	if err := expect(data, kindObject); err != nil {
		return err
	}
	seen := map[string]bool{}
	for member := range slices.Chunk(split(data), 2) {
		name, err := parseString(member[0])
		if err != nil {
			return fmt.Errorf("invalid key: %w", err)
		}
		if seen[name] {
			return inField(name, errDuplicate)
		}
		seen[name] = true
		if err := visit(name, member[1]); err != nil {
			return inField(name, err)
		}
	}
	return nil
}

// escapes matches each escape sequence of a string. Its group matches a surrogate that is not part of a pair.
var escapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f])|\\.`)

func parseString(data []byte) (text string, _ error) {
	if err := expect(data, kindString); err != nil {
		return "", err
	}
	if !bytes.ContainsRune(data, '\\') {
		return string(data[1 : len(data)-1]), nil
	}
	err := json.Unmarshal(data, &text)
	if strings.ContainsRune(text, utf8.RuneError) { // encoding/json substitutes it for a lone surrogate
		for _, match := range escapes.FindAllSubmatch(data, -1) {
			if match[1] != nil {
				return "", errors.New("the string is not valid Unicode")
			}
		}
	}
	return text, err
}

// appendString appends valid UTF-8 as a JSON string. It does not escape HTML, which would inflate a page.
func appendString(b []byte, text string) []byte {
	buffer := bytes.NewBuffer(b)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text) //nolint:errchkjson // writing a string to a buffer cannot fail
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n"))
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
	for member := range slices.Chunk(split(object), 2) {
		name, err := parseString(member[0])
		if k := kindOf(member[1]); err == nil && k != kindArray && k != kindObject {
			scalars = append(scalars, Scalar{Name: name, Value: member[1]})
		}
	}
	return scalars
}
