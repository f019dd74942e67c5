package exactjson

import "reflect"

// equal is like reflect.DeepEqual, but ignores differences of representation: between nil and empty, and within the
// types that compareByMethod knows.
func equal(a, b reflect.Value, depth int) bool {
	if !a.IsValid() || !b.IsValid() {
		return a.IsValid() == b.IsValid()
	}
	if a.Type() != b.Type() || depth > 2*maxDepth {
		return false
	}
	a, b = addressable(a), addressable(b)
	if a.Comparable() && a.Equal(b) {
		return true
	}
	if isEqual, ok := compareByMethod(a, b); ok {
		return isEqual
	}
	switch a.Kind() {
	case reflect.Pointer:
		return a.Equal(b) || equal(a.Elem(), b.Elem(), depth+1)
	case reflect.Interface:
		return equal(a.Elem(), b.Elem(), depth+1)
	case reflect.Struct:
		return all(a.NumField(), func(i int) bool { return equal(a.Field(i), b.Field(i), depth+1) })
	case reflect.Slice, reflect.Array:
		return a.Len() == b.Len() && all(a.Len(), func(i int) bool { return equal(a.Index(i), b.Index(i), depth+1) })
	case reflect.Map:
		for key, value := range a.Seq2() {
			if !equal(value, b.MapIndex(key), depth+1) {
				return false
			}
		}
		return a.Len() == b.Len()
	default:
		return reflect.DeepEqual(a.Interface(), b.Interface())
	}
}

func all(n int, holds func(i int) bool) bool {
	for i := range n {
		if !holds(i) {
			return false
		}
	}
	return true
}

// compareByMethod compares two addressable values with their method Equal or Cmp, as times and decimals have. ok is
// false if there is none.
func compareByMethod(a, b reflect.Value) (isEqual, ok bool) {
	if a.Type() != timeType && a.Kind() == reflect.Struct && a.CanConvert(timeType) {
		a, b = addressable(a.Convert(timeType)), addressable(b.Convert(timeType))
	}
	for _, other := range []reflect.Value{b, b.Addr()} {
		if result, ok := call[bool](a.Addr().MethodByName("Equal"), other); ok {
			return result, true
		}
		if order, ok := call[int](a.Addr().MethodByName("Cmp"), other); ok {
			return order == 0, true
		}
	}
	return false, false
}

// call calls a method if it exists, takes exactly this argument and returns an R.
func call[R any](method, argument reflect.Value) (result R, ok bool) {
	if !method.IsValid() {
		return result, false
	}
	if t := method.Type(); t.NumIn() != 1 || t.In(0) != argument.Type() || t.NumOut() != 1 {
		return result, false
	}
	return reflect.TypeAssert[R](method.Call([]reflect.Value{argument})[0])
}

// addressable returns v, or a copy, in a form whose methods can be called even if v is an unexported field.
func addressable(v reflect.Value) reflect.Value {
	if v.CanAddr() {
		return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
	}
	clone := reflect.New(v.Type()).Elem()
	clone.Set(v)
	return clone
}
