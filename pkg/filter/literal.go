package filter

import "slices"

// literal is a JSON value in a filter.
type literal struct {
	kind     kind
	number   float64
	text     string
	elements []literal // set for an array
	members  []member  // set for an object; sorted by key, without duplicates
}

type member struct {
	key   string
	value literal
}

// value is a decoded document node. Decoding once allows cheap comparison with several literals.
type value struct {
	node   uint32
	kind   kind
	number float64
	text   []byte
}

func (d *Document) value(n uint32) value {
	v := &d.tape.nodes[n]
	switch v.kind {
	case number:
		return value{node: n, kind: v.kind, number: d.float(v)}
	case text:
		return value{node: n, kind: v.kind, text: d.text(v)}
	default:
		return value{node: n, kind: v.kind}
	}
}

// equal reports whether v and l are deeply equal. Numbers are compared as float64, key order is
// ignored, and values of different types are never equal.
func (d *Document) equal(v value, l *literal) bool {
	if v.kind != l.kind {
		return false
	}
	switch v.kind {
	case number:
		return v.number == l.number
	case text:
		return string(v.text) == l.text
	case array:
		return d.equalElements(v.node, l)
	case object:
		return d.equalMembers(v.node, l)
	default:
		return true
	}
}

func (d *Document) equalElements(n uint32, l *literal) bool {
	nodes, i := d.tape.nodes, 0
	for e := n + 1; e < nodes[n].next; e = nodes[e].next {
		if i == len(l.elements) || !d.equal(d.value(e), &l.elements[i]) {
			return false
		}
		i++
	}
	return i == len(l.elements)
}

// equalMembers compares object n with l. If the document repeats a key, only its last value is
// compared.
func (d *Document) equalMembers(n uint32, l *literal) bool {
	nodes, values := d.tape.nodes, make([]uint32, len(l.members))
	for key := n + 1; key < nodes[n].next; key = nodes[key+1].next {
		i, known := l.find(d.text(&nodes[key]))
		if !known {
			return false
		}
		values[i] = key + 1
	}
	for i, v := range values {
		if v == 0 || !d.equal(d.value(v), &l.members[i].value) {
			return false
		}
	}
	return true
}

// find returns the index of key in l.members and whether it is present.
func (l *literal) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(l.members, key, func(m member, key []byte) int { return -compare(key, m.key) })
}

// compare orders strings by code point, which equals UTF-8 byte order.
func compare(a []byte, b string) int {
	switch {
	case string(a) < b:
		return -1
	case string(a) > b:
		return 1
	default:
		return 0
	}
}
