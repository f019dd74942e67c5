package router

// lazy is a value that takes one pointer of memory until it is first modified.
type lazy[T any] struct{ value *T }

// get returns a copy of the value, which is zero if it was never modified.
func (l *lazy[T]) get() (value T) {
	if l.value != nil {
		value = *l.value
	}
	return value
}

// edit returns the value for modification, allocating it if necessary.
func (l *lazy[T]) edit() *T {
	if l.value == nil {
		l.value = new(T)
	}
	return l.value
}
