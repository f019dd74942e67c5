package dlq

import (
	"encoding/binary"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestIndex_MatchesSortedSlice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var (
			row   index
			model []*deadLetter // expected contents
			key   ledger.Key
		)
		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				key++
				l := &deadLetter{
					entry:    &ledger.Entry{Key: key},
					failedAt: rapid.Int64Range(1, 50).Draw(t, "failed at"),
					id:       idOf(rapid.Uint64().Draw(t, "id")),
				}
				row.add(l)
				model = append(model, l)
			},
			"remove": func(t *rapid.T) {
				if len(model) == 0 {
					return
				}
				i := rapid.IntRange(0, len(model)-1).Draw(t, "which")
				model[i].removed = true
				row.markRemoved()
				model = slices.Delete(model, i, i+1)
			},
			"": func(t *rapid.T) {
				if row.total() != len(model) {
					t.Fatalf("total is %d, want %d", row.total(), len(model))
				}
				all := slices.DeleteFunc(slices.Clone(row.items), func(l *deadLetter) bool { return l.removed })
				want := slices.Clone(model)
				slices.SortStableFunc(want, compareDeadLetters)
				if !slices.EqualFunc(all, want, func(a, b *deadLetter) bool { return compareDeadLetters(a, b) == 0 }) {
					t.Fatalf("index order differs from the sorted model")
				}
			},
		})
	})
}

func idOf(n uint64) (id protocol.MessageID) {
	binary.BigEndian.PutUint64(id[:], n)
	return id
}
