package queue

// lazy is a T that takes one pointer of memory until it is first modified.
type lazy[T any] struct{ value *T }

// Get returns a copy of the value, which is zero if it was never modified.
func (z *lazy[T]) Get() (value T) {
	if z.value != nil {
		value = *z.value
	}
	return value
}

// Edit returns the value for modification, allocating it if necessary.
func (z *lazy[T]) Edit() *T {
	if z.value == nil {
		z.value = new(T)
	}
	return z.value
}
