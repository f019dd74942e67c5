package packed

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

func TestMap_MatchesOrdinaryMapInBoundedSpace(t *testing.T) {
	for _, maxSize := range []int{1, 600, 2 * chunkSize} {
		var m Map[int]
		want, random := map[string][]byte{}, rand.New(rand.NewPCG(1, 2))
		for step := range 6000 {
			key := fmt.Sprint("key", random.IntN(1+random.IntN(500)))
			if random.IntN(6000) < step { // the map grows, and then shrinks
				m.Delete(IDOf(key))
				delete(want, key)
			} else {
				want[key] = bytes.Repeat([]byte{byte(step)}, random.IntN(maxSize))
				m.Put(key, want[key], len(want[key]))
			}
			if step%100 == 0 {
				checkMap(t, &m, want)
			}
		}
	}
}

func checkMap(t *testing.T, m *Map[int], want map[string][]byte) {
	t.Helper()
	live, stored, count := 0, 0, 0
	for id, size := range m.All() {
		key, data := m.Content(id)
		if wanted, ok := want[string(key)]; !ok || data == nil || !bytes.Equal(data, wanted) || *size != len(data) || m.Get(IDOf(string(key))) != size {
			t.Fatalf("%s: got %d bytes and the value %d, want %d (present: %t)", key, len(data), *size, len(wanted), ok)
		}
		live, count = live+headerSize+len(key)+len(data), count+1
	}
	for number, c := range m.chunks {
		if number != m.tails[0] && number != m.tails[1] {
			stored += len(c.records)
		}
	}
	if count != len(want) || m.Len() != count || stored > 2*live {
		t.Fatalf("got %d entries, length %d and %d sealed bytes, want %d entries and at most %d bytes", count, m.Len(), stored, len(want), 2*live)
	}
}

func TestMap_ReportsMissingEntry(t *testing.T) {
	var m Map[int]
	m.Delete(IDOf("absent"))
	if key, data := m.Content(IDOf("absent")); m.Get(IDOf("absent")) != nil || key != nil || data != nil {
		t.Errorf("got the content %q and %q, want nil", key, data)
	}
}
