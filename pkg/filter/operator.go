package filter

import (
	"cmp"
	"strings"
)

// test is an operator with its operand.
type test interface {
	// passes evaluates the test on the value at node index n. If the value is absent, n is the
	// constant none.
	passes(d *Document, n uint32) bool
	// describe returns the text about the value at node n that Filter.Explain shows.
	describe(d *Document, n uint32) string
	// String returns the test's source text.
	String() string
}

// equals implements $eq and, if negated, $ne.
type equals struct {
	operatorText
	literal literal
	negated bool
}

func (t *equals) passes(d *Document, n uint32) bool {
	is := n != none && d.equal(d.value(n), &t.literal)
	return is != t.negated
}

// isIn implements $in and, if negated, $nin.
type isIn struct {
	operatorText
	literals []literal
	negated  bool
}

func (t *isIn) passes(d *Document, n uint32) bool {
	is := n != none && t.contains(d, d.value(n))
	return is != t.negated
}

func (t *isIn) contains(d *Document, v value) bool {
	for i := range t.literals {
		if d.equal(v, &t.literals[i]) {
			return true
		}
	}
	return false
}

// ordered implements $gt, $gte, $lt and $lte. less, eq and more select the comparison results that
// pass.
type ordered struct {
	operatorText
	literal        literal
	less, eq, more bool
}

func (t *ordered) passes(d *Document, n uint32) bool {
	if n == none || d.tape.nodes[n].kind != t.literal.kind {
		return false
	}
	var order int
	if v := d.value(n); v.kind == text {
		order = compare(v.text, t.literal.text)
	} else {
		order = cmp.Compare(v.number, t.literal.number)
	}
	return order < 0 && t.less || order == 0 && t.eq || order > 0 && t.more
}

// exists implements $exists.
type exists struct {
	operatorText
	wanted bool
}

func (t *exists) passes(_ *Document, n uint32) bool { return (n != none) == t.wanted }

// hasPrefix implements $prefix.
type hasPrefix struct {
	operatorText
	prefix string
}

func (t *hasPrefix) passes(d *Document, n uint32) bool {
	if n == none || d.tape.nodes[n].kind != text {
		return false
	}
	s := d.text(&d.tape.nodes[n])
	return len(s) >= len(t.prefix) && string(s[:len(t.prefix)]) == t.prefix
}

// anyElement implements $any. It passes if some element of the array passes all of tests and
// matches group, a nested filter in which @ refers to that element.
type anyElement struct {
	operatorText
	tests []test
	group group
}

func (t *anyElement) passes(d *Document, n uint32) bool {
	if n == none || d.tape.nodes[n].kind != array {
		return false
	}
	for e := n + 1; e < d.tape.nodes[n].next; e = d.tape.nodes[e].next {
		if t.matches(d, e) {
			return true
		}
	}
	return false
}

func (t *anyElement) matches(d *Document, e uint32) bool {
	for _, sub := range t.tests {
		if !sub.passes(d, e) {
			return false
		}
	}
	return t.group.eval(d, e)
}

// operatorText is the source text of an operator and its operand.
type operatorText struct{ operator, operand string }

func (w operatorText) String() string { return strings.TrimSpace(w.operator + " " + w.operand) }
