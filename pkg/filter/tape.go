package filter

import (
	"encoding/binary"
	"encoding/hex"
	"unicode/utf8"
)

// kind is the type of a JSON value.
type kind uint8

const (
	null kind = iota
	boolFalse
	boolTrue
	number
	text
	array
	object
)

func (k kind) String() string {
	return [...]string{"null", "a boolean", "a boolean", "a number", "a string", "an array", "an object"}[k]
}

// node is one value of a document, or one key of an object.
type node struct {
	start, end uint32 // byte range, excluding a string's quotes
	next       uint32 // index of the node after this subtree; while a container is open, its parent
	kind       kind
	escaped    bool // the string contains a backslash
}

// none is the node index of an absent value and of the outermost value's parent.
const none = ^uint32(0)

// tape is a flat index of a document's values in source order. The children of an object alternate
// between keys and values. Parsing is iterative, so deep nesting does not grow the stack.
type tape struct {
	raw   []byte
	nodes []node
	at    int    // current offset in raw
	open  uint32 // innermost open container
}

// parse indexes raw and reports whether it is a single JSON value in UTF-8.
func (t *tape) parse(raw []byte) bool {
	t.raw, t.nodes, t.at, t.open = raw, t.nodes[:0], 0, none
	if !utf8.Valid(raw) {
		return false
	}
	for {
		ended, ok := t.value()
		if !ok {
			return false
		}
		if !ended {
			continue
		}
		if more, ok := t.after(); !more || !ok {
			return ok && t.at == len(raw)
		}
	}
}

// value reads a scalar, or the start of a container up to its first value. ended reports whether a
// complete value was read.
func (t *tape) value() (ended, ok bool) {
	t.space()
	switch c := t.peek(); c {
	case '{':
		return t.begin(object, '}')
	case '[':
		return t.begin(array, ']')
	case '"':
		return true, t.text()
	case 't':
		return true, t.word("true", boolTrue)
	case 'f':
		return true, t.word("false", boolFalse)
	case 'n':
		return true, t.word("null", null)
	default:
		return true, t.number()
	}
}

func (t *tape) begin(k kind, closing byte) (ended, ok bool) {
	t.push(node{start: uint32(t.at), next: t.open, kind: k})
	t.open = uint32(len(t.nodes) - 1)
	t.at++
	t.space()
	if t.peek() == closing {
		t.end()
		return true, true
	}
	return false, k == array || t.key()
}

// end closes the innermost container.
func (t *tape) end() {
	t.at++
	n := &t.nodes[t.open]
	t.open, n.next, n.end = n.next, uint32(len(t.nodes)), uint32(t.at)
}

// after reads the closing brackets, comma and key that follow a value. more reports whether another
// value follows.
func (t *tape) after() (more, ok bool) {
	for {
		t.space()
		if t.open == none {
			return false, true
		}
		inObject := t.nodes[t.open].kind == object
		switch c := t.peek(); {
		case c == ',' && inObject:
			t.at++
			t.space()
			return true, t.key()
		case c == ',':
			t.at++
			return true, true
		case c == '}' && inObject, c == ']' && !inObject:
			t.end()
		default:
			return false, false
		}
	}
}

// key reads an object's key and its colon.
func (t *tape) key() bool {
	if t.peek() != '"' || !t.text() {
		return false
	}
	t.space()
	if t.peek() != ':' {
		return false
	}
	t.at++
	return true
}

func (t *tape) push(n node) { t.nodes = append(t.nodes, n) }

// peek returns the current byte, or 0 at the end of input.
func (t *tape) peek() byte {
	if t.at < len(t.raw) {
		return t.raw[t.at]
	}
	return 0
}

func (t *tape) space() {
	for t.at < len(t.raw) {
		switch t.raw[t.at] {
		case ' ', '\t', '\n', '\r':
			t.at++
		default:
			return
		}
	}
}

// scalar appends a node for the bytes between from and to.
func (t *tape) scalar(k kind, from, to int, escaped bool) bool {
	t.push(node{start: uint32(from), end: uint32(to), next: uint32(len(t.nodes) + 1), kind: k, escaped: escaped})
	return true
}

func (t *tape) word(w string, k kind) bool {
	from := t.at
	if len(t.raw)-from < len(w) || string(t.raw[from:from+len(w)]) != w {
		return false
	}
	t.at += len(w)
	return t.scalar(k, from, t.at, false)
}

// text reads a string. It validates escapes but leaves decoding them to Document.text.
func (t *tape) text() bool {
	from, escaped := t.at+1, false
	for i := from; i < len(t.raw); i++ {
		switch c := t.raw[i]; {
		case c == '"':
			t.at = i + 1
			return t.scalar(text, from, i, escaped)
		case c < ' ':
			return false
		case c == '\\':
			escaped = true
			n := escapeLen(t.raw[i+1:])
			if n == 0 {
				return false
			}
			i += n
		}
	}
	return false
}

// escapeLen returns the length of the escape that follows a backslash, or 0 if it is invalid.
func escapeLen(b []byte) int {
	if len(b) == 0 {
		return 0
	}
	switch b[0] {
	case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
		return 1
	case 'u':
		if _, ok := hex4(b[1:]); ok {
			return 5
		}
	}
	return 0
}

// hex4 reads four hexadecimal digits.
func hex4(b []byte) (rune, bool) {
	if len(b) < 4 {
		return 0, false
	}
	var unit [2]byte
	_, err := hex.Decode(unit[:], b[:4])
	return rune(binary.BigEndian.Uint16(unit[:])), err == nil
}

func (t *tape) number() bool {
	from := t.at
	if t.peek() == '-' {
		t.at++
	}
	if t.peek() == '0' {
		t.at++
	} else if !t.digits() {
		return false
	}
	if t.peek() == '.' {
		t.at++
		if !t.digits() {
			return false
		}
	}
	if c := t.peek(); c == 'e' || c == 'E' {
		t.at++
		if c := t.peek(); c == '+' || c == '-' {
			t.at++
		}
		if !t.digits() {
			return false
		}
	}
	return t.scalar(number, from, t.at, false)
}

// digits skips a run of digits and reports whether there was at least one.
func (t *tape) digits() bool {
	from := t.at
	for '0' <= t.peek() && t.peek() <= '9' {
		t.at++
	}
	return t.at > from
}
