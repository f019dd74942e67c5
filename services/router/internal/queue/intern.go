package queue

// interned lets the queues of a route share one copy of their options. The zero value is empty.
type interned[T comparable] map[T]*T

// get returns a pointer to a copy of value, which must not be modified.
func (in *interned[T]) get(value T) *T {
	const maxValues = 1024
	shared := (*in)[value]
	if shared == nil {
		if *in == nil || len(*in) == maxValues {
			*in = make(interned[T])
		}
		shared = new(value)
		(*in)[value] = shared
	}
	return shared
}
