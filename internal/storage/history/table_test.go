package history

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestTable_StoresSharedBriefsOnceUpToALimit(t *testing.T) {
	var entries []Entry
	for i := range 100 {
		e := entry(fmt.Sprintf("%03d", i), 1)
		if e.Brief = (Brief{strings.Repeat("a", 100), e.Key}); i%2 == 1 {
			e.Brief.Shared += e.Key
		}
		entries = append(entries, e)
	}
	encoded, dropped := newTable(slices.Clone(entries)), 0
	for i, got := range encoded.entries() {
		want := entries[i]
		if i%2 == 1 && got.Brief == (Brief{}) {
			want.Brief, dropped = Brief{}, dropped+1
		}
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	if limit := maxSharedBytes + 100*25; dropped != 32 || len(encoded) > limit {
		t.Errorf("got %d bytes without %d briefs, want at most %d without 32", len(encoded), dropped, limit)
	}
}
