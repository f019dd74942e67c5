// Package cardinality divides a limited number of metric series among users.
package cardinality

import (
	"maps"
	"slices"
)

// Set holds the names that have their own series. Each has an owner, which is a hash of a user's name, or 0. A full set
// makes room at the expense of the owner that holds most. It is not safe for concurrent use.
type Set struct {
	limit   int
	owners  map[string]uint32
	byOwner map[uint32][]string // oldest first
}

// NewSet returns an empty set for at most limit names.
func NewSet(limit int) *Set {
	return &Set{limit: limit, owners: map[string]uint32{}, byOwner: map[uint32][]string{}}
}

// Has reports whether the set holds a name.
func (s *Set) Has(name string) bool {
	_, ok := s.owners[name]
	return ok
}

// Add adds a name if its owner's share has room, and reports whether the set then holds it. evicted is the name that it
// has replaced, or "". A name keeps its first owner other than 0.
func (s *Set) Add(name string, owner uint32) (evicted string, ok bool) {
	if current, ok := s.owners[name]; ok && (current != 0 || owner == 0) {
		return "", true
	}
	s.Remove(name)
	if len(s.owners) >= s.limit {
		largest := s.largest()
		if len(largest) <= len(s.byOwner[owner])+1 {
			return "", false
		}
		evicted = largest[len(largest)-1]
		s.Remove(evicted)
	}
	s.owners[name], s.byOwner[owner] = owner, append(s.byOwner[owner], name)
	return evicted, true
}

// largest returns the names of the owner that holds most. The result does not depend on the order of a map.
func (s *Set) largest() (most []string) {
	for _, names := range s.byOwner {
		if len(names) > len(most) || len(names) == len(most) && names[0] > most[0] {
			most = names
		}
	}
	return most
}

// Remove removes a name, if the set holds it.
func (s *Set) Remove(name string) {
	owner, ok := s.owners[name]
	if !ok {
		return
	}
	delete(s.owners, name)
	s.byOwner[owner] = slices.DeleteFunc(s.byOwner[owner], func(other string) bool { return other == name })
	if len(s.byOwner[owner]) == 0 {
		delete(s.byOwner, owner)
	}
}

// Owners returns the owner of each name that has one, or nil if none has.
func (s *Set) Owners() map[string]uint32 {
	if len(s.byOwner[0]) == len(s.owners) {
		return nil
	}
	owners := maps.Clone(s.owners)
	maps.DeleteFunc(owners, func(_ string, owner uint32) bool { return owner == 0 })
	return owners
}
