package ledger

import (
	"cmp"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestEntryIndex_MatchesMap(t *testing.T) {
	byKey := func(a, b *Entry) int { return cmp.Compare(a.Key, b.Key) }
	rapid.Check(t, func(t *rapid.T) {
		const keys = 4 * pageKeys
		index, model := new(entryIndex), map[Key]*Entry{}
		forRange := func(change func(Key)) func(*rapid.T) {
			return func(t *rapid.T) {
				first := rapid.IntRange(0, keys-1).Draw(t, "first")
				for i := range rapid.IntRange(1, keys-first).Draw(t, "count") {
					change(Key(first + i))
				}
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"put": forRange(func(k Key) {
				model[k] = &Entry{Key: k}
				index.put(model[k])
			}),
			"remove": forRange(func(k Key) {
				delete(model, k)
				index.remove(k)
			}),
			"": func(t *rapid.T) {
				if index.size != len(model) {
					t.Fatalf("size = %d, want %d", index.size, len(model))
				}
				for k := range Key(keys) {
					if got := index.get(k); got != model[k] {
						t.Fatalf("get(%d) = %p, want %p", k, got, model[k])
					}
				}
				want := slices.SortedFunc(maps.Values(model), byKey)
				if got := slices.Collect(index.inOrder()); !slices.Equal(got, want) {
					t.Fatalf("inOrder() = %v, want %v", got, want)
				}
				if got := slices.SortedFunc(index.all(), byKey); !slices.Equal(got, want) {
					t.Fatalf("all() = %v, want %v", got, want)
				}
			},
		})
	})
}

func TestEntryIndex_ShrinksAroundSurvivors(t *testing.T) {
	const keys, survivors = 10_000, 10
	index := new(entryIndex)
	for k := range Key(keys) {
		index.put(&Entry{Key: k})
	}
	for k := range Key(keys) {
		if k%(keys/survivors) != 0 {
			index.remove(k)
		}
	}
	slots := 0
	for _, p := range index.pages {
		slots += cap(p.values)
	}
	if len(index.pages) != survivors || slots != survivors {
		t.Errorf("got %d pages with %d slots, want %d of each", len(index.pages), slots, survivors)
	}
}
