package ledger

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestKeySet_MatchesSortedList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var set keySet
		present := map[Key]bool{}
		for _, n := range rapid.SliceOfN(rapid.IntRange(1, 24), 20, 200).Draw(t, "toggled keys") {
			if k := Key(5 * n); present[k] {
				set.remove(k)
				delete(present, k)
			} else {
				set.add(k)
				present[k] = true
			}
			var got []Key
			for k := set.next(0); k != 0; k = set.next(k) {
				got = append(got, k)
			}
			if want := slices.Sorted(maps.Keys(present)); !slices.Equal(got, want) || len(set.words) > 2*len(want) {
				t.Fatalf("got the keys %v in %d words, want %v in at most two words each", got, len(set.words), want)
			}
		}
	})
}

func TestKeySet_UsesHalfByteForConsecutiveKeys(t *testing.T) {
	var set keySet
	for k := range Key(1600) {
		set.add(k)
	}
	if got := 8 * len(set.words); got != 800 {
		t.Errorf("got %d bytes, want 800", got)
	}
}
