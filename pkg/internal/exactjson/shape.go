package exactjson

import (
	"reflect"
	"sync"
)

// shape holds the decisions that depend only on a type. It is immutable once shapeOf has returned it.
type shape struct {
	reflect.Type

	isCustom bool   // see isCustom
	isBytes  bool   // a slice that is encoded as base64
	elem     *shape // of a pointer, slice, array or map
	key      *shape // of a map

	fields    []field // of a struct
	fieldsErr error   // why the struct has no JSON form
}

var shapes sync.Map // maps a reflect.Type to its *shape

func shapeOf(t reflect.Type) *shape {
	cached, _ := shapes.Load(t)
	s, ok := cached.(*shape)
	if !ok {
		s = shapeBuilder{}.build(t)
		shapes.Store(t, s)
	}
	return s
}

// shapeBuilder holds the shapes that one type refers to, which can include its own.
type shapeBuilder map[reflect.Type]*shape

func (b shapeBuilder) build(t reflect.Type) *shape {
	if b[t] != nil {
		return b[t]
	}
	s := &shape{Type: t, isCustom: isCustom(t)}
	b[t] = s
	switch t.Kind() {
	case reflect.Struct:
		s.fields, s.fieldsErr = appendFields(nil, t, nil)
		for i := range s.fields {
			if f := &s.fields[i]; !f.isHidden {
				f.shape, f.prefix = b.build(t.FieldByIndex(f.index).Type), append(appendString(nil, f.name), ':')
			}
		}
	case reflect.Map:
		s.key, s.elem = b.build(t.Key()), b.build(t.Elem())
	case reflect.Pointer, reflect.Slice, reflect.Array:
		s.elem = b.build(t.Elem())
		s.isBytes = t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 && !s.elem.isCustom
	default:
	}
	return s
}

// isInteger reports whether s is encoded as a whole number, which a map key needs in quotes.
func (s *shape) isInteger() bool {
	return s.Kind() >= reflect.Int && s.Kind() <= reflect.Uintptr && !s.isCustom
}

// isString reports whether s is encoded as the string that it holds.
func (s *shape) isString() bool {
	return s.Kind() == reflect.String && !s.isCustom && s.Type != numberType
}
