package late

import "slices"

// ring remembers the latest values of a frequent event. Only a late follow-up reads them, so it has no index.
type ring[T any] struct {
	values []T
	next   int // the oldest element, once the ring is full
}

// add adds a value, and forgets the oldest one if the ring already has limit values.
func (r *ring[T]) add(value T, limit int) {
	if len(r.values) < limit {
		r.values = append(r.values, value)
		return
	}
	r.values[r.next], r.next = value, (r.next+1)%limit
}

// find returns a value that matches, or the zero value.
func (r *ring[T]) find(matches func(T) bool) (value T, found bool) {
	if i := slices.IndexFunc(r.values, matches); i >= 0 {
		return r.values[i], true
	}
	return value, false
}
