package filter

import (
	"fmt"
	"unicode/utf8"
)

// maxShownBytes limits the length of a value quoted in a Reason.
const maxShownBytes = 120

// Reason explains why one clause of a filter does or does not match a document.
type Reason struct {
	Clause  string   `json:"clause"` // a path with one operator, or $and, $or or $not
	Matches bool     `json:"matches"`
	Why     string   `json:"reason,omitempty"`  // describes the document's value at the path
	Reasons []Reason `json:"reasons,omitempty"` // results of the nested clauses
}

// Explain evaluates every clause of f, without short-circuiting, and returns the results. The
// filter matches if all of them match. Explain returns nil for the empty filter.
func (f *Filter) Explain(d *Document) []Reason {
	switch {
	case f.MatchesAll():
		return nil
	case !d.IsJSON():
		return []Reason{{Clause: "the document", Why: "is not JSON, which only the empty filter matches"}}
	default:
		return f.root.explain(d, none)
	}
}

func (g group) explain(d *Document, element uint32) []Reason {
	rs := make([]Reason, 0, len(g))
	for _, c := range g {
		rs = append(rs, c.explain(d, element)...)
	}
	return rs
}

// explain returns one Reason per operator.
func (p *path) explain(d *Document, element uint32) []Reason {
	n := p.find(d, element)
	rs := make([]Reason, 0, len(p.tests))
	for _, t := range p.tests {
		rs = append(rs, Reason{Clause: fmt.Sprintf("%s %s", p.name, t), Matches: t.passes(d, n), Why: t.describe(d, n)})
	}
	return rs
}

func (a andClause) explain(d *Document, element uint32) []Reason {
	return []Reason{{Clause: "$and", Matches: a.eval(d, element), Reasons: explainGroups(a, d, element)}}
}

func (s orClause) explain(d *Document, element uint32) []Reason {
	return []Reason{{Clause: "$or", Matches: s.eval(d, element), Reasons: explainGroups(s, d, element)}}
}

func (n notClause) explain(d *Document, element uint32) []Reason {
	return []Reason{{Clause: "$not", Matches: n.eval(d, element), Reasons: n.group.explain(d, element)}}
}

// explainGroups explains the operands of $and or $or. An operand that does not yield exactly one
// Reason is wrapped in a Reason labeled with its index.
func explainGroups(groups []group, d *Document, element uint32) []Reason {
	var rs []Reason
	for i, g := range groups {
		inner := g.explain(d, element)
		if len(inner) != 1 {
			inner = []Reason{{Clause: fmt.Sprintf("[%d]", i), Matches: g.eval(d, element), Reasons: inner}}
		}
		rs = append(rs, inner...)
	}
	return rs
}

// describe describes the value that the operator was applied to.
func (operatorText) describe(d *Document, n uint32) string {
	if n == none {
		return "is absent"
	}
	return "is " + shorten(d.bytes(n))
}

// describe names the first matching array element.
func (t *anyElement) describe(d *Document, n uint32) string {
	if n == none || d.tape.nodes[n].kind != array {
		return t.operatorText.describe(d, n)
	}
	elements := 0
	for e := n + 1; e < d.tape.nodes[n].next; e = d.tape.nodes[e].next {
		if t.matches(d, e) {
			return fmt.Sprintf("element %d is %s", elements, shorten(d.bytes(e)))
		}
		elements++
	}
	return fmt.Sprintf("none of %d elements matches", elements)
}

// shorten truncates b to maxShownBytes at a rune boundary.
func shorten(b []byte) string {
	if len(b) <= maxShownBytes {
		return string(b)
	}
	cut := maxShownBytes
	for !utf8.RuneStart(b[cut]) {
		cut--
	}
	return string(b[:cut]) + "…"
}
