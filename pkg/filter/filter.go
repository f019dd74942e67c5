package filter

import (
	"encoding/json"
	"slices"
)

// Limits of a filter. $or, $not and $any each add a nesting level; $and does not.
const (
	MaxDepth        = 8       // nesting levels, including the outermost
	MaxOperators    = 64      // operators in the whole filter
	MaxSegments     = 16      // path segments after the root
	MaxBytes        = 8192    // size without insignificant white space
	MaxMembers      = 256     // values of $in and $nin
	MaxNumber       = 1 << 53 // magnitude of a numeric literal
	MaxLiteralDepth = 32      // nested arrays and objects in a literal
)

// Filter is a compiled filter. The zero value matches every document. A Filter is safe for
// concurrent use if each goroutine has its own Document.
type Filter struct {
	root  group
	raw   json.RawMessage
	paths []string
}

// Paths returns the paths that f tests, as written, such as "input.total". It omits the paths inside
// $any, which begin at an array element.
func (f *Filter) Paths() []string {
	if f == nil {
		return nil
	}
	return slices.Clone(f.paths)
}

// group is a filter object. It matches if all its clauses match.
type group []clause

// clause is one member of a filter: a path with its tests, or $and, $or, $not.
type clause interface {
	// eval reports whether the clause matches. Inside $any, element is the node index of the array
	// element being tested, which paths refer to as @.
	eval(d *Document, element uint32) bool
	// explain evaluates the clause and returns the reasons for its result.
	explain(d *Document, element uint32) []Reason
}

// MatchesAll reports whether f is nil or empty. Such a filter matches every document, even invalid
// JSON, without parsing it.
func (f *Filter) MatchesAll() bool { return f == nil || len(f.root) == 0 }

// Match reports whether d matches f. Values of incomparable types do not match, and a document that
// is not JSON matches only the empty filter.
func (f *Filter) Match(d *Document) bool {
	return f.MatchesAll() || d.IsJSON() && f.root.eval(d, none)
}

// MarshalJSON returns the filter's source without insignificant white space.
func (f *Filter) MarshalJSON() ([]byte, error) {
	if f == nil || f.raw == nil {
		return []byte("{}"), nil
	}
	return f.raw, nil
}

// String returns the filter as compact JSON.
func (f *Filter) String() string {
	b, _ := f.MarshalJSON()
	return string(b)
}

func (g group) eval(d *Document, element uint32) bool {
	for _, c := range g {
		if !c.eval(d, element) {
			return false
		}
	}
	return true
}

// path is a clause that tests one value.
type path struct {
	name     string // the path's source text
	root     string // first name of the path, such as input; "" for @, the current array element
	segments []segment
	tests    []test
}

// segment is one step of a path: an object key, which is also an array index if it is a canonical
// decimal.
type segment struct {
	name  string
	index int // -1 if name is not an index
}

func (p *path) find(d *Document, element uint32) uint32 {
	from := element
	if p.root != "" {
		from = d.root(p.root)
	}
	return d.at(from, p.segments)
}

func (p *path) eval(d *Document, element uint32) bool {
	n := p.find(d, element)
	for _, t := range p.tests {
		if !t.passes(d, n) {
			return false
		}
	}
	return true
}

// andClause implements $and.
type andClause []group

func (a andClause) eval(d *Document, element uint32) bool {
	for _, g := range a {
		if !g.eval(d, element) {
			return false
		}
	}
	return true
}

// orClause implements $or.
type orClause []group

func (s orClause) eval(d *Document, element uint32) bool {
	for _, g := range s {
		if g.eval(d, element) {
			return true
		}
	}
	return false
}

// notClause implements $not.
type notClause struct{ group }

func (n notClause) eval(d *Document, element uint32) bool { return !n.group.eval(d, element) }
