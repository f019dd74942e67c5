package driverutil

import "sync"

// Map is a sync.Map whose values have type V. Drivers use it for state that they keep by queue, such as the current
// consumer session.
type Map[V any] struct{ sync.Map }

// Get returns the value of key, or the zero value.
func (m *Map[V]) Get(key any) V {
	stored, _ := m.Load(key)
	v, _ := stored.(V)
	return v
}
