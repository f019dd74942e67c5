// Package admission bounds the memory that requests use, over NATS and HTTP alike. Measure estimates the cost of a JSON
// request without decoding it, and a Budget decides when the request may run. See docs/design/quotas.md#cost-of-a-request.
package admission

import (
	"bytes"
	"cmp"
	"encoding/json"
	"reflect"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// MaxStructure limits the estimated memory of a request's decoded values, in bytes. The largest valid request, a
	// registration with 4,096 subscriptions, 4,096 functions and 1,000 declared queues, needs two thirds of it.
	MaxStructure = 32 << 20
	// MaxDepth limits the nesting of a request's objects and lists.
	MaxDepth = 64
	// MaxErrorBytes limits the text of an error reply, which may quote the request.
	MaxErrorBytes = 16 << 10

	// valueCost is the memory of one decoded value or member, apart from its text and its Go struct.
	valueCost = 128
)

// shape describes what decoding a JSON object or list into a Go type allocates.
type shape struct {
	fields      map[string]*shape // of a struct, by JSON name
	element     *shape            // of all other members and elements
	elementCost int64
	isPayload   bool
}

var (
	// untypedShape is that of a value which is decoded into maps and slices, if at all.
	untypedShape = uniformShape(0)
	// unknownShape is that of a member with an unknown name. encoding/json also accepts a field's name in another case
	// or with escapes, so it assumes the largest elements.
	unknownShape = uniformShape(2048)

	shapes sync.Map // reflect.Type to *shape
)

func uniformShape(elementCost int64) *shape {
	s := &shape{elementCost: elementCost}
	s.element = s
	return s
}

// newShape returns the shape of t. seen holds the types that were already visited, because a type can be recursive.
func newShape(t reflect.Type, seen map[reflect.Type]*shape) *shape {
	if s := seen[t]; s != nil {
		return s
	}
	switch t.Kind() {
	case reflect.Pointer:
		return newShape(t.Elem(), seen)
	case reflect.Slice, reflect.Map:
		s := &shape{elementCost: 2 * int64(t.Elem().Size())} // a growing slice has two arrays
		seen[t] = s
		s.element = newShape(t.Elem(), seen)
		return s
	case reflect.Struct:
		s := &shape{fields: map[string]*shape{}, element: unknownShape}
		seen[t] = s
		for _, f := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			switch name = cmp.Or(name, f.Name); {
			case !f.IsExported() || name == "-":
			case f.Type == reflect.TypeFor[json.RawMessage]() && (name == "data" || name == "value"):
				s.fields[name] = &shape{isPayload: true}
			default:
				s.fields[name] = newShape(f.Type, seen)
			}
		}
		return s
	default:
		return untypedShape
	}
}

// Measure estimates the bytes that decoding the JSON text data into the type t allocates, apart from copies of the text.
// It returns PAYLOAD_TOO_LARGE beyond MaxStructure or MaxDepth. It allocates nothing, and does not validate data.
//
// A json.RawMessage field with the JSON name "data" or "value" is a payload, whose structure is not measured.
func Measure(data []byte, t reflect.Type) (int64, error) {
	return scan(data, t, MaxStructure, func(int, int) {})
}

// Unmarshal is like json.Unmarshal for a worker's message, which is decoded one at a time and outside a Budget. It first
// returns the error of Measure, with a limit that admits a report of 65,536 running and as many completed deliveries.
func Unmarshal(data []byte, into any) error {
	if _, err := scan(data, reflect.TypeOf(into), 3*MaxStructure, func(int, int) {}); err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

// WithoutPayloads returns a copy of data in which each payload that is an object or a list is 0, for a validator that
// decodes every value. Measure must have accepted data.
func WithoutPayloads(data []byte, t reflect.Type) []byte {
	var kept []byte //nolint:prealloc // usually far smaller than data
	from := 0
	_, _ = scan(data, t, MaxStructure, func(start, end int) {
		kept, from = append(append(kept, data[from:start]...), '0'), end
	})
	return append(kept, data[from:]...)
}

// scan implements Measure. It calls onPayload with the range of each payload that is an object or a list.
func scan(data []byte, t reflect.Type, limit int64, onPayload func(start, end int)) (cost int64, _ error) {
	cached, isCached := shapes.Load(t)
	if !isCached {
		cached, _ = shapes.LoadOrStore(t, newShape(t, map[reflect.Type]*shape{}))
	}
	next, _ := cached.(*shape) // of the next value
	open := make([]*shape, 0, MaxDepth)
	var text []byte // the last string
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case c == '"':
			start := i + 1
			i = stringEnd(data, start)
			text = data[start:i]
		case (c == '{' || c == '[') && next.isPayload:
			end := containerEnd(data, i)
			onPayload(i, end)
			i = end - 1
		case c == '{', c == '[':
			if len(open) == MaxDepth {
				return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "the request is nested deeper than %d levels, and was not processed: flatten it", MaxDepth)
			}
			open = append(open, next)
			cost, next = cost+valueCost+next.elementCost, next.element
		case len(open) == 0:
		case c == ',':
			parent := open[len(open)-1]
			cost, next = cost+valueCost+parent.elementCost, parent.element
		case c == ':':
			next = cmp.Or(open[len(open)-1].fields[string(text)], next)
		case c == '}', c == ']':
			open = open[:len(open)-1]
		}
		if cost > limit {
			return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "the request has too many JSON values, and was not processed: "+
				"those in the first %d of its %d bytes would take over %d MiB of memory; send shorter lists", i, len(data), limit>>20)
		}
	}
	return cost, nil
}

// stringEnd returns the index of the quote that ends the string whose text starts at start, or len(data).
func stringEnd(data []byte, start int) int {
	n := bytes.IndexByte(data[start:], '"')
	if n >= 0 && data[start+n-1] != '\\' {
		return start + n
	}
	i := start
	for ; i < len(data) && data[i] != '"'; i++ {
		if data[i] == '\\' {
			i++
		}
	}
	return min(i, len(data))
}

// containerEnd returns the index after the object or list that starts at start, or len(data).
func containerEnd(data []byte, start int) int {
	for i, depth := start, 0; i < len(data); i++ {
		switch data[i] {
		case '"':
			i = stringEnd(data, i+1)
		case '{', '[':
			depth++
		case '}', ']':
			depth--
			if depth == 0 {
				return i + 1
			}
		}
	}
	return len(data)
}

// Shorten returns text with at most about limit bytes. It omits the middle, because an error ends with its remedy.
func Shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit/2]+"…"+text[len(text)-limit/2:], "")
}
