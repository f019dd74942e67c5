package dlq

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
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
					entry:    &ledger.Entry{Key: key, ID: idOf(rapid.Uint64().Draw(t, "id"))},
					failedAt: rapid.Int64Range(1, 50).Draw(t, "failed at"),
				}
				row.add(l)
				model = append(model, l)
			},
			"remove": func(t *rapid.T) {
				if len(model) == 0 {
					return
				}
				i := rapid.IntRange(0, len(model)-1).Draw(t, "which")
				model[i].entry.OwnerTag = tagRemoved
				row.markRemoved()
				model = slices.Delete(model, i, i+1)
			},
			"": func(t *rapid.T) {
				if row.total() != len(model) {
					t.Fatalf("total is %d, want %d", row.total(), len(model))
				}
				all := slices.DeleteFunc(slices.Clone(row.items), (*deadLetter).isRemoved)
				want := slices.Clone(model)
				slices.SortStableFunc(want, compareDeadLetters)
				if !slices.EqualFunc(all, want, func(a, b *deadLetter) bool { return compareDeadLetters(a, b) == 0 }) {
					t.Fatalf("index order differs from the sorted model")
				}
			},
		})
	})
}

// addToIndexes indexes a new entry without a ledger.
func addToIndexes(d *dlqShard, e *ledger.Entry) *deadLetter {
	l := d.track(e)
	for _, idx := range d.indexesOf(l) {
		idx.add(l)
	}
	return l
}

// removeFromIndexes reverses addToIndexes.
func removeFromIndexes(d *dlqShard, l *deadLetter) {
	l.entry.OwnerTag = tagRemoved
	for _, idx := range d.indexesOf(l) {
		idx.remove(l)
	}
	d.byID.remove(l)
}

// shardWith returns a shard's indexes after a random sequence of insertions and removals, and the remaining dead letters.
func shardWith(t *rapid.T) (*dlqShard, []*deadLetter) {
	d, queues := newDLQShard(nil, nil, nil), []*ledger.Queue{{Name: "/jobs/a"}, {Name: "/jobs/b"}, {Name: "/jobs/c"}}
	random := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	var letters []*deadLetter
	var key ledger.Key
	for range rapid.IntRange(1, 5).Draw(t, "phases") {
		causes := rapid.SampledFrom([]uint64{1, 3, 12, 1000}).Draw(t, "causes")
		for range rapid.IntRange(0, 400).Draw(t, "added") {
			key++
			e := &ledger.Entry{Key: key, ID: idOf(random.Uint64N(300)), Queue: queues[random.IntN(len(queues))], Due: 1 + random.Int64N(100)}
			e.SetOwnerState(triage.CauseID(1 + random.Uint64N(causes)))
			letters = append(letters, addToIndexes(d, e))
		}
		for range rapid.IntRange(0, len(letters)).Draw(t, "removed") {
			i := random.IntN(len(letters))
			removeFromIndexes(d, letters[i])
			letters = slices.Delete(letters, i, i+1)
		}
	}
	return d, letters
}

func TestIDTable_FindsEntriesOfMessageInQueue(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d, letters := shardWith(t)
		want := map[protocol.MessageID][]*ledger.Entry{}
		for _, l := range letters {
			if l.entry.Queue.Name == "/jobs/a" {
				want[l.entry.ID] = append(want[l.entry.ID], l.entry)
			}
		}
		for n := range uint64(300) {
			if got := d.byID.Find("/jobs/a", idOf(n)); !slices.Equal(got, want[idOf(n)]) {
				t.Fatalf("message %d: got %v, want %v", n, got, want[idOf(n)])
			}
		}
	})
}

func TestCauses_DoNotDependOnGrouping(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d, letters := shardWith(t)
		if got, most := len(d.all.byCause), freeGroups+len(letters)/lettersPerGroup; got > most {
			t.Fatalf("got %d groups for %d dead letters, want at most %d", got, len(letters), most)
		}
		since := rapid.Int64Range(1, 100).Draw(t, "since")
		selector, err := triage.Compile(wire.DLQSelector{Since: time.Unix(0, since)})
		if err != nil {
			t.Fatal(err)
		}
		want := map[triage.CauseID][]string{}
		for _, l := range letters {
			if l.failedAt >= since {
				want[l.cause] = append(want[l.cause], l.entry.Queue.Name)
			}
		}
		got := summarizeCauses(&d.all, selector, 20)
		if len(got.causes)+int(got.omitted) != len(want) {
			t.Fatalf("got %d causes and %d omitted, want %d in total", len(got.causes), got.omitted, len(want))
		}
		for _, c := range got.causes {
			queues := slices.Compact(slices.Sorted(slices.Values(want[c.id])))
			listed := slices.DeleteFunc(slices.Clone(d.all.candidates(c.id).between(since, math.MaxInt64)), func(l *deadLetter) bool { return !l.hasCause(c.id) })
			if c.count != len(want[c.id]) || len(listed) != c.count || !slices.Equal(c.queues, queues) {
				t.Fatalf("cause %v: counted %d in %v and listed %d, want %d in %v", c.id, c.count, c.queues, len(listed), len(want[c.id]), queues)
			}
		}
	})
}

func idOf(n uint64) (id protocol.MessageID) {
	binary.BigEndian.PutUint64(id[:], n)
	return id
}
