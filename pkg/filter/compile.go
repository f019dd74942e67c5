package filter

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Compile parses a filter. For an invalid filter it returns an INVALID_FILTER error that names the
// clause and the expected form.
func Compile(raw []byte) (*Filter, error) {
	var compact bytes.Buffer
	if err := json.Compact(&compact, raw); err != nil {
		return nil, invalidFilterError(raw)
	}
	c := &compiler{}
	if !c.d.Roots(compact.Bytes()).IsJSON() {
		return nil, invalidFilterError(raw)
	}
	if compact.Len() > MaxBytes {
		return nil, protocol.Errorf(protocol.CodeInvalidFilter, "the filter is %d bytes without white space, exceeding the limit of %d: use fewer or shorter values", compact.Len(), MaxBytes)
	}
	root, err := c.filter(clausePath{}, 0, 1, false)
	if err != nil {
		return nil, err
	}
	return &Filter{root: root, raw: compact.Bytes(), paths: c.paths}, nil
}

// invalidFilterError returns the error for input that is not a JSON object.
func invalidFilterError(raw []byte) error {
	var t tape
	if t.parse(raw) {
		return protocol.Errorf(protocol.CodeInvalidFilter, "a filter must be an object of paths and operators, such as {\"input.priority\": {\"$eq\": \"high\"}}, not %s", t.nodes[0].kind)
	}
	return protocol.Errorf(protocol.CodeInvalidFilter, "the filter is not JSON in UTF-8: error near byte %d", t.at)
}

// compiler compiles a filter from its parsed JSON.
type compiler struct {
	d         Document
	operators int
	paths     []string // see Filter.Paths
}

// clausePath is the location of a clause, for error messages.
type clausePath []string

func (p clausePath) child(format string, args ...any) clausePath {
	return append(slices.Clip(p), fmt.Sprintf(format, args...))
}

func (p clausePath) errorf(format string, args ...any) error {
	at := "the filter"
	if len(p) > 0 {
		at = strings.Join(p, " ")
	}
	return protocol.Errorf(protocol.CodeInvalidFilter, "%s: %s", at, fmt.Sprintf(format, args...))
}

// each calls f for each member of an object. It rejects duplicate keys, because the earlier one
// would be silently ignored.
func (c *compiler) each(at clausePath, n uint32, f func(key string, v uint32) error) error {
	seen := map[string]bool{}
	nodes := c.d.tape.nodes
	for k := n + 1; k < nodes[n].next; k = nodes[k+1].next {
		key := string(c.d.text(&nodes[k]))
		if seen[key] {
			return at.errorf("duplicate key %q: merge the two or use $and", key)
		}
		seen[key] = true
		if err := f(key, k+1); err != nil {
			return err
		}
	}
	return nil
}

func (c *compiler) kind(n uint32) kind { return c.d.tape.nodes[n].kind }

// filter compiles a filter object at the given depth. element is true inside $any, where paths
// start at @.
func (c *compiler) filter(at clausePath, n uint32, depth int, element bool) (group, error) {
	if k := c.kind(n); k != object {
		return nil, at.errorf("expected a filter object, not %s", k)
	}
	if depth > MaxDepth {
		return nil, at.errorf("nested deeper than %d levels ($or, $not and $any each add one)", MaxDepth)
	}
	var g group
	err := c.each(at, n, func(key string, v uint32) error {
		compiled, err := c.clause(at.child("%s", key), key, v, depth, element)
		g = append(g, compiled)
		return err
	})
	return g, err
}

func (c *compiler) clause(at clausePath, key string, v uint32, depth int, element bool) (clause, error) {
	switch key {
	case "$and":
		groups, err := c.filters(at, v, depth, element)
		return andClause(groups), err
	case "$or":
		groups, err := c.filters(at, v, depth+1, element)
		return orClause(groups), err
	case "$not":
		g, err := c.filter(at, v, depth+1, element)
		return notClause{g}, err
	}
	if strings.HasPrefix(key, "$") {
		return nil, at.errorf("unknown key; expected a path, $and, $or or $not")
	}
	p, err := parsePath(at, key, element)
	if err != nil {
		return nil, err
	}
	if !element {
		c.paths = append(c.paths, key)
	}
	if k := c.kind(v); k != object {
		return nil, at.errorf("expected an object of operators such as {\"$eq\": %s}, not %s", c.d.bytes(v), k)
	}
	p.tests, err = c.tests(at, v, depth)
	if err == nil && len(p.tests) == 0 {
		err = at.errorf("missing operator; to test for presence use {\"$exists\": true}")
	}
	return p, err
}

// filters compiles the operand of $and and $or.
func (c *compiler) filters(at clausePath, n uint32, depth int, element bool) ([]group, error) {
	if k := c.kind(n); k != array {
		return nil, at.errorf("expected an array of filters, not %s", k)
	}
	nodes := c.d.tape.nodes
	var groups []group
	for e := n + 1; e < nodes[n].next; e = nodes[e].next {
		g, err := c.filter(at.child("[%d]", len(groups)), e, depth, element)
		if err != nil {
			return nil, err
		}
		groups = append(groups, g)
	}
	if len(groups) == 0 {
		return nil, at.errorf("expected at least one filter")
	}
	return groups, nil
}

// parsePath parses root(.segment)*, where \. escapes a dot and \\ a backslash.
func parsePath(at clausePath, name string, element bool) (*path, error) {
	parts, err := split(at, name)
	if err != nil {
		return nil, err
	}
	p := &path{name: name, root: parts[0]}
	switch {
	case element && p.root == "@":
		p.root = ""
	case element:
		return nil, at.errorf("path inside $any must begin with @, the array element")
	case !slices.Contains(roots, p.root):
		return nil, at.errorf("path must begin with one of %s", strings.Join(roots, ", "))
	}
	if len(parts)-1 > MaxSegments {
		return nil, at.errorf("path has %d segments after its root, exceeding the limit of %d", len(parts)-1, MaxSegments)
	}
	for _, s := range parts[1:] {
		if s == "" {
			return nil, at.errorf("path has an empty segment: separate names with a single dot")
		}
		p.segments = append(p.segments, segment{name: s, index: index(s)})
	}
	return p, nil
}

// split splits a path at its unescaped dots.
func split(at clausePath, name string) ([]string, error) {
	var parts []string
	var part strings.Builder
	for i := 0; i < len(name); i++ {
		switch name[i] {
		case '.':
			parts = append(parts, part.String())
			part.Reset()
		case '\\':
			i++
			if i == len(name) || name[i] != '.' && name[i] != '\\' {
				return nil, at.errorf(`a backslash in a path must precede a dot or another backslash; in JSON, write it as \\`)
			}
			part.WriteByte(name[i])
		default:
			part.WriteByte(name[i])
		}
	}
	return append(parts, part.String()), nil
}

// index parses a canonical non-negative decimal. It returns -1 for any other string.
func index(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 || strconv.Itoa(n) != s {
		return -1
	}
	return n
}

// tests compiles an object of operators.
func (c *compiler) tests(at clausePath, n uint32, depth int) ([]test, error) {
	var tests []test
	err := c.each(at, n, func(operator string, v uint32) error {
		compile, known := operators[operator]
		if !known {
			return at.child("%s", operator).errorf("unknown operator; expected one of %s", strings.Join(slices.Sorted(maps.Keys(operators)), ", "))
		}
		c.operators++
		if c.operators > MaxOperators {
			return at.errorf("the filter exceeds the limit of %d operators; $in accepts up to %d values", MaxOperators, MaxMembers)
		}
		w := operatorText{operator: operator, operand: string(c.d.bytes(v))}
		t, err := compile(c, at.child("%s", operator), w, v, depth)
		tests = append(tests, t)
		return err
	})
	return tests, err
}

// operators maps each operator to its compile function.
var operators map[string]func(*compiler, clausePath, operatorText, uint32, int) (test, error)

func init() { //nolint:gochecknoinits // $any compiles operators itself
	operators = map[string]func(*compiler, clausePath, operatorText, uint32, int) (test, error){
		"$eq":     (*compiler).equals,
		"$ne":     (*compiler).equals,
		"$in":     (*compiler).isIn,
		"$nin":    (*compiler).isIn,
		"$gt":     (*compiler).ordered,
		"$gte":    (*compiler).ordered,
		"$lt":     (*compiler).ordered,
		"$lte":    (*compiler).ordered,
		"$exists": (*compiler).exists,
		"$prefix": (*compiler).hasPrefix,
		"$any":    (*compiler).anyElement,
	}
}

func (c *compiler) equals(at clausePath, w operatorText, n uint32, _ int) (test, error) {
	l, err := c.literal(at, n, 0)
	return &equals{operatorText: w, literal: l, negated: w.operator == "$ne"}, err
}

func (c *compiler) isIn(at clausePath, w operatorText, n uint32, _ int) (test, error) {
	if k := c.kind(n); k != array {
		return nil, at.errorf("expected an array of values, not %s", k)
	}
	l, err := c.literal(at, n, -1)
	if err == nil && len(l.elements) > MaxMembers {
		err = at.errorf("%d values exceed the limit of %d; split them with $or (for $nin, with $and)", len(l.elements), MaxMembers)
	}
	return &isIn{operatorText: w, literals: l.elements, negated: w.operator == "$nin"}, err
}

func (c *compiler) ordered(at clausePath, w operatorText, n uint32, _ int) (test, error) {
	if k := c.kind(n); k != number && k != text {
		return nil, at.errorf("expected a number or a string, not %s", k)
	}
	l, err := c.literal(at, n, 0)
	return &ordered{
		operatorText: w, literal: l,
		less: w.operator == "$lt" || w.operator == "$lte",
		eq:   w.operator == "$lte" || w.operator == "$gte",
		more: w.operator == "$gt" || w.operator == "$gte",
	}, err
}

func (c *compiler) exists(at clausePath, w operatorText, n uint32, _ int) (test, error) {
	k := c.kind(n)
	if k != boolTrue && k != boolFalse {
		return nil, at.errorf("expected true or false, not %s", k)
	}
	return &exists{operatorText: w, wanted: k == boolTrue}, nil
}

func (c *compiler) hasPrefix(at clausePath, w operatorText, n uint32, _ int) (test, error) {
	if k := c.kind(n); k != text {
		return nil, at.errorf("expected a string, not %s", k)
	}
	l, err := c.literal(at, n, 0)
	return &hasPrefix{operatorText: w, prefix: l.text}, err
}

// anyElement compiles $any, whose operand is either an object of operators or a filter on @.
func (c *compiler) anyElement(at clausePath, w operatorText, n uint32, depth int) (test, error) {
	if k := c.kind(n); k != object {
		return nil, at.errorf("expected an object of operators or a filter on @, not %s", k)
	}
	depth++
	if depth > MaxDepth {
		return nil, at.errorf("nested deeper than %d levels ($or, $not and $any each add one)", MaxDepth)
	}
	t := &anyElement{operatorText: w}
	var err error
	if c.isOperators(n) {
		t.tests, err = c.tests(at, n, depth)
	} else {
		t.group, err = c.filter(at, n, depth, true)
	}
	return t, err
}

// isOperators reports whether an object holds operators rather than clauses, judging by its first
// key.
func (c *compiler) isOperators(n uint32) bool {
	nodes := c.d.tape.nodes
	if nodes[n].next == n+1 {
		return true
	}
	first := string(c.d.text(&nodes[n+1]))
	return strings.HasPrefix(first, "$") && first != "$and" && first != "$or" && first != "$not"
}

// literal compiles a comparison operand. depth is the number of enclosing arrays and objects.
func (c *compiler) literal(at clausePath, n uint32, depth int) (literal, error) {
	v := &c.d.tape.nodes[n]
	l := literal{kind: v.kind}
	if (v.kind == array || v.kind == object) && depth >= MaxLiteralDepth {
		return l, at.errorf("value is nested deeper than %d levels", MaxLiteralDepth)
	}
	var err error
	switch v.kind {
	case number:
		l.number, err = c.number(at, n)
	case text:
		l.text = string(c.d.text(v))
	case array:
		l.elements, err = c.elements(at, n, depth)
	case object:
		l.members, err = c.members(at, n, depth)
	case null, boolFalse, boolTrue:
	}
	return l, err
}

// number parses a numeric literal and checks its range.
func (c *compiler) number(at clausePath, n uint32) (float64, error) {
	written := string(c.d.bytes(n))
	f, err := strconv.ParseFloat(written, 64)
	if err != nil || math.Abs(f) > MaxNumber || math.Abs(f) == MaxNumber && exceedsMaxNumber(written) {
		return 0, at.errorf("%s is beyond ±2^53, the exact range of a double: compare such values as strings", written)
	}
	return f, nil
}

// exceedsMaxNumber reports whether the exact magnitude of a literal exceeds MaxNumber. It detects
// values that float64 rounds down to the limit.
func exceedsMaxNumber(written string) bool {
	exact, ok := new(big.Float).SetPrec(4 * MaxBytes).SetString(written)
	return !ok || exact.Abs(exact).Cmp(big.NewFloat(MaxNumber)) > 0
}

func (c *compiler) elements(at clausePath, n uint32, depth int) ([]literal, error) {
	nodes := c.d.tape.nodes
	var elements []literal
	for e := n + 1; e < nodes[n].next; e = nodes[e].next {
		l, err := c.literal(at, e, depth+1)
		if err != nil {
			return nil, err
		}
		elements = append(elements, l)
	}
	return elements, nil
}

func (c *compiler) members(at clausePath, n uint32, depth int) ([]member, error) {
	var members []member
	err := c.each(at, n, func(key string, v uint32) error {
		l, err := c.literal(at, v, depth+1)
		members = append(members, member{key: key, value: l})
		return err
	})
	slices.SortFunc(members, func(a, b member) int { return strings.Compare(a.key, b.key) })
	return members, err
}
