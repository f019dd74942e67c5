// Package freelist recycles values on a single goroutine.
package freelist

// List holds values for reuse. To recycle a value, reset it and append it.
type List[T any] []*T

// Get returns a recycled or new value.
func (l *List[T]) Get() *T {
	n := len(*l)
	if n == 0 {
		return new(T)
	}
	v := (*l)[n-1]
	*l = (*l)[:n-1]
	return v
}
