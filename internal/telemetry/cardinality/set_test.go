package cardinality

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestSet_EvictsNewestOfLargestOwner(t *testing.T) {
	for added, want := range map[string]string{ // a letter names the owner
		"a1 a2 a3 a4 a5":       "a1 a2 a3 a4",
		"a1 a2 a3 a4 b1 a4":    "a1 a2 a3 b1",
		"a1 a2 a3 a4 b1 b2 b3": "a1 a2 b1 b2",
		"b1 a1 a2 a3 c1 c2":    "a1 a2 b1 c1",
	} {
		s := NewSet(4)
		for name := range strings.FieldsSeq(added) {
			s.Add(name, uint32(name[0]))
		}
		if got := strings.Join(slices.Sorted(maps.Keys(s.Owners())), " "); got != want {
			t.Errorf("after %s: got %s, want %s", added, got, want)
		}
	}
}
