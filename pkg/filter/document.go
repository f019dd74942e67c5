package filter

import (
	"bytes"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// roots are the names with which a path may begin.
var roots = []string{"input", "output", "error", "caller", "metadata"}

// maxRetainedNodes limits the parsed-node buffer that a Document keeps for the next payload. A
// larger buffer is released.
const maxRetainedNodes = 1 << 14

// Document is the input to filter evaluation. It is parsed lazily, once for all filters, and can be
// reused for successive payloads without allocating. The zero value is a document that is not JSON.
// A Document is not safe for concurrent use.
type Document struct {
	raw     []byte
	tape    tape
	state   state
	isInput bool // raw is the input itself, not an object with the roots
	scratch []byte
}

type state uint8

const (
	notRead state = iota
	isJSON
	notJSON
)

// Input resets d to the equivalent of {"input": payload} and returns d. The caller must not modify
// payload while d is in use. A byte-order mark is ignored.
func (d *Document) Input(payload []byte) *Document { return d.reset(TrimMark(payload), true) }

// TrimMark returns payload without the UTF-8 byte-order mark that some editors and libraries write before JSON.
func TrimMark(payload []byte) []byte { return bytes.TrimPrefix(payload, []byte("\uFEFF")) }

// Roots resets d to the JSON object raw and returns d. Filters can refer to its members input,
// output, error, caller and metadata. Other members are ignored.
func (d *Document) Roots(raw []byte) *Document { return d.reset(raw, false) }

func (d *Document) reset(raw []byte, isInput bool) *Document {
	d.raw, d.isInput, d.state = raw, isInput, notRead
	return d
}

// IsJSON reports whether the document is valid JSON. An invalid document matches only the empty
// filter.
func (d *Document) IsJSON() bool {
	if d.state == notRead {
		d.read()
	}
	return d.state == isJSON
}

func (d *Document) read() {
	if cap(d.tape.nodes) > maxRetainedNodes {
		d.tape.nodes = nil
	}
	d.state = notJSON
	if d.tape.parse(d.raw) && (d.isInput || d.tape.nodes[0].kind == object) {
		d.state = isJSON
	}
}

// Member returns the text of a string or number field of the input object, or "" if there is no
// such field. Numbers keep all their digits, and equal numbers have equal texts.
func (d *Document) Member(name string) string {
	if !d.IsJSON() {
		return ""
	}
	input := d.root("input")
	if input == none || d.tape.nodes[input].kind != object {
		return ""
	}
	n := d.member(input, name)
	if n == none {
		return ""
	}
	switch v := &d.tape.nodes[n]; v.kind {
	case text:
		return string(d.text(v))
	case number:
		return canonicalNumber(string(d.bytes(n)))
	default:
		return ""
	}
}

// root returns the node index of the top-level field name, or the constant none if it is absent.
func (d *Document) root(name string) uint32 {
	switch {
	case !d.isInput:
		return d.member(0, name)
	case name == "input":
		return 0
	default:
		return none
	}
}

// at returns the node at path below node n, or none.
func (d *Document) at(n uint32, path []segment) uint32 {
	for _, s := range path {
		if n == none {
			return none
		}
		switch d.tape.nodes[n].kind {
		case object:
			n = d.member(n, s.name)
		case array:
			n = d.element(n, s.index)
		default:
			return none
		}
	}
	return n
}

// member returns the value node for a key of object n, or none. If the key is repeated, the last
// one wins.
func (d *Document) member(n uint32, name string) uint32 {
	nodes, found := d.tape.nodes, none
	for key := n + 1; key < nodes[n].next; key = nodes[key+1].next {
		if d.isText(&nodes[key], name) {
			found = key + 1
		}
	}
	return found
}

// element returns an element of array n, or none if index is out of range.
func (d *Document) element(n uint32, index int) uint32 {
	nodes := d.tape.nodes
	for e := n + 1; index >= 0 && e < nodes[n].next; e = nodes[e].next {
		if index == 0 {
			return e
		}
		index--
	}
	return none
}

// isText reports whether the string node n equals s.
func (d *Document) isText(n *node, s string) bool {
	if n.escaped {
		return string(d.text(n)) == s
	}
	return int(n.end-n.start) == len(s) && string(d.tape.raw[n.start:n.end]) == s
}

// text returns the unescaped contents of a string node. The result is valid until the next call.
func (d *Document) text(n *node) []byte {
	raw := d.tape.raw[n.start:n.end]
	if !n.escaped {
		return raw
	}
	d.scratch = appendUnescaped(d.scratch[:0], raw)
	return d.scratch
}

// float returns the value of a number node, or an infinity if it overflows float64.
func (d *Document) float(n *node) float64 {
	f, _ := strconv.ParseFloat(string(d.tape.raw[n.start:n.end]), 64)
	return f
}

// bytes returns the raw JSON of node n.
func (d *Document) bytes(n uint32) []byte {
	v := d.tape.nodes[n]
	if v.kind == text {
		return d.tape.raw[v.start-1 : v.end+1]
	}
	return d.tape.raw[v.start:v.end]
}

var plainEscapes = map[byte]byte{'"': '"', '\\': '\\', '/': '/', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

// appendUnescaped appends the unescaped form of a string that parse has validated. An unpaired
// surrogate becomes U+FFFD.
func appendUnescaped(dst, raw []byte) []byte {
	for {
		i := bytes.IndexByte(raw, '\\')
		if i < 0 {
			return append(dst, raw...)
		}
		dst, raw = append(dst, raw[:i]...), raw[i+1:]
		if raw[0] != 'u' {
			dst, raw = append(dst, plainEscapes[raw[0]]), raw[1:]
			continue
		}
		r, _ := hex4(raw[1:])
		raw = raw[5:]
		if utf16.IsSurrogate(r) {
			r, raw = decodeSurrogatePair(r, raw)
		}
		dst = utf8.AppendRune(dst, r)
	}
}

// decodeSurrogatePair combines first with the escape at the start of raw and returns the remaining
// input.
func decodeSurrogatePair(first rune, raw []byte) (rune, []byte) {
	if len(raw) >= 6 && raw[0] == '\\' && raw[1] == 'u' {
		second, _ := hex4(raw[2:])
		if r := utf16.DecodeRune(first, second); r != utf8.RuneError {
			return r, raw[6:]
		}
	}
	return utf8.RuneError, raw
}
