package history

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// newRandomArchive returns an archive without a ledger whose batches overlap in keys and times, and its unexpired executions.
func newRandomArchive() (*Archive, []Item) {
	random := rand.New(rand.NewPCG(1, 2))
	a := &Archive{batches: make(map[uint32]*batch), Now: func() int64 { return 0 }}
	var all []Item
	for n := range uint32(20) {
		b := &batch{Application: []string{"shop", "till"}[n%2], parts: []part{{}}, firstStart: math.MaxInt64}
		var entries []Entry
		for i := range 15 {
			e := Entry{Key: fmt.Sprintf("%d-%d-%d", random.IntN(30), n, i), State: uint8(random.IntN(2)), Started: int64(2*int(n) + random.IntN(9)), Expires: random.Int64N(9)}
			e.Labels = []string{"", "a=1", "a=1&b=2", "a=12", "b=2"}[random.IntN(5)]
			if entries = append(entries, e); e.Expires > 0 {
				all = append(all, Item{Group: b.Group, Entry: e})
			}
			b.firstStart, b.lastStart, b.states = min(b.firstStart, e.Started), max(b.lastStart, e.Started), b.states|1<<e.State
		}
		b.staged, a.batches[n] = newTable(entries), b
	}
	return a, all
}

func TestList_PagesLikeAFullSort(t *testing.T) {
	a, all := newRandomArchive()
	for _, selection := range []Page{{States: 3}, {States: 2}, {States: 3, Prefix: "1"}, {States: 3, Applications: []string{"till"}}, {States: 3, Labels: "a=1"}, {States: 1, Labels: "a=1&b=2"}} {
		for _, selection.Newest = range []bool{false, true} {
			selection.Limit = 7
			slices.SortFunc(all, func(x, y Item) int { return selection.Compare(&x.Entry, &y.Entry) })
			var got, want []string
			for _, item := range all {
				if selection.Selects(item.Application) && selection.States&(1<<item.State) != 0 && strings.HasPrefix(item.Key, selection.Prefix) &&
					strings.HasPrefix(item.Labels+"&", selection.Labels+strings.Repeat("&", min(len(selection.Labels), 1))) {
					want = append(want, item.Key)
				}
			}
			for p := selection; len(got) <= len(want); {
				page := p
				a.List(&page)
				for _, item := range page.Items() {
					got, p.After = append(got, item.Key), &item.Entry
				}
				if len(page.Items()) < p.Limit {
					break
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("%+v: got %v, want %v", selection, got, want)
			}
		}
	}
}

func TestDescriptor_RefusesOrReadsEveryTruncation(t *testing.T) {
	d := descriptor{shop, []part{{1, 2, 3}}, newTable([]Entry{entry("a", 1), entry("b", 2)})}
	for n := range len(d.table) {
		cut := descriptor{d.Group, d.parts, d.table[:n]}
		if got, err := decodeDescriptor(cut.encode()); err == nil && n > 0 && len(got.table.entries()) != 2 {
			t.Errorf("%d bytes: got %+v, want an error or both keys", n, got.table.entries())
		}
	}
}
