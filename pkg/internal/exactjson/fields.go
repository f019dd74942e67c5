package exactjson

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strings"
)

// field is a field of a struct, or of a struct that it embeds.
type field struct {
	name     string
	index    []int
	isHidden bool // unexported, or tagged "-"

	shape  *shape // nil if hidden
	prefix []byte // the quoted name and a colon

	isRequired bool // not hidden, not a pointer, and tagged neither omitempty nor omitzero

	omitsEmpty, omitsZero, isQuoted bool // the tag's options
}

func appendFields(fields []field, t reflect.Type, parent []int) (_ []field, err error) {
	for declared := range t.Fields() {
		tag := declared.Tag.Get("json")
		parts := strings.Split(tag, ",")
		name, options := parts[0], parts[1:]
		f := field{
			name:       cmp.Or(name, declared.Name),
			index:      slices.Concat(parent, declared.Index),
			omitsEmpty: slices.Contains(options, "omitempty"),
			omitsZero:  slices.Contains(options, "omitzero"),
			isQuoted:   slices.Contains(options, "string") && isScalar(declared.Type),
		}
		f.isRequired = !f.omitsEmpty && !f.omitsZero && declared.Type.Kind() != reflect.Pointer
		switch isInline := declared.Anonymous && name == ""; {
		case isInline && declared.Type.Kind() == reflect.Struct:
			if fields, err = appendFields(fields, declared.Type, f.index); err != nil {
				return nil, err
			}
		case isInline && declared.Type.Kind() == reflect.Pointer:
			return nil, inField(f.name, errors.New("an embedded pointer is ambiguous: embed the value, or name it in a json tag"))
		case tag == "-" || !declared.IsExported():
			fields = append(fields, field{name: declared.Name, index: f.index, isHidden: true})
		case findField(fields, []byte(f.name), 0) >= 0:
			return nil, inField(f.name, errors.New("two fields have this name: rename one in its json tag"))
		default:
			fields = append(fields, f)
		}
	}
	return fields, nil
}

// findField returns the index of the field with exactly this JSON name, or -1. It tries the index likely first.
func findField(fields []field, name []byte, likely int) int {
	for n := range fields {
		i := likely + n
		if i >= len(fields) {
			i -= len(fields)
		}
		if fields[i].name == string(name) && !fields[i].isHidden {
			return i
		}
	}
	return -1
}

// omits reports whether the field's tag leaves the value v out of the JSON object.
func (f *field) omits(v reflect.Value) bool {
	if !f.omitsEmpty && !f.omitsZero {
		return false
	}
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return f.omitsEmpty && v.Len() == 0 || f.omitsZero && v.IsNil()
	case reflect.Struct, reflect.Array:
		return f.omitsZero && v.IsZero()
	default:
		return v.IsZero()
	}
}

// isScalar reports whether the tag option "string" applies to t.
func isScalar(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return !isCustom(t) && (t.Kind() <= reflect.Float64 || t.Kind() == reflect.String)
}
