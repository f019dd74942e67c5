package router

// lazy is a value that takes one pointer of memory until it is first modified.
type lazy[T any] struct{ value *T }

// get returns a copy of the value, which is zero if it was never modified.
func (z *lazy[T]) get() (value T) {
	if z.value != nil {
		value = *z.value
	}
	return value
}

// edit returns the value for modification, allocating it if necessary.
func (z *lazy[T]) edit() *T {
	if z.value == nil {
		z.value = new(T)
	}
	return z.value
}
