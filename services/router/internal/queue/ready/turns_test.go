package ready_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
)

func TestPriorityQueue_GroupsTakeTurns(t *testing.T) {
	// A letter pushes an entry of that group, with priority 1 if it is a capital. "-" has no group, and "." pops.
	for script, want := range map[string]string{
		"aaabbc......":   "abcaba",
		"---aa.....":     "-a-a-",
		"aaa.b...":       "abaa",
		"aaa.b.c.d...":   "abacda",
		"aabBBC......":   "BCBaba",
		"aabb.cc.....":   "abcabc",
		"a.b.a.b.aab...": "abababa",
	} {
		pq, names := ready.NewPriorityQueue(1), map[*broker.Entry]rune{}
		var got strings.Builder
		for i, c := range script {
			e := &broker.Entry{Key: ledger.Key(i + 1)}
			switch {
			case c == '.':
				got.WriteRune(names[pq.Pop()])
				continue
			case c >= 'a':
				e.Group = uint64(c - 'a' + 1)
			case c >= 'A':
				e.Group, e.Priority = uint64(c-'A'+1), 1
			}
			names[e] = c
			pq.Push(e)
		}
		if got.String() != want {
			t.Errorf("%s: got %s, want %s", script, got.String(), want)
		}
	}
}

func TestPriorityQueue_RequeuedEntriesKeepTheirTurns(t *testing.T) {
	var pq ready.PriorityQueue
	var all []*broker.Entry
	for i := range uint64(6) {
		all = append(all, &broker.Entry{Key: ledger.Key(i), Group: i % 4})
		pq.Push(all[i])
	}
	for _, e := range []*broker.Entry{pq.Pop(), pq.Pop(), pq.Pop()} {
		pq.Push(e)
		pq.RestoreTurn(e)
	}
	for _, want := range all {
		if got := pq.Pop(); got != want {
			t.Fatalf("got entry %d, want %d", got.Key, want.Key)
		}
	}
}

func TestPriorityQueue_HoldsGroupsAndLosesNothing(t *testing.T) {
	random, pq := rand.New(rand.NewPCG(testseed.Seed(t), 0)), ready.NewPriorityQueue(2)
	var held [4]bool
	var all []*broker.Entry // in key order
	isHeld := func(e *broker.Entry) bool { return held[e.Group] }
	pq.SetHolds(isHeld)
	for key := range ledger.Key(5000) {
		switch r := random.IntN(10); {
		case r < 4:
			all = append(all, &broker.Entry{Key: key, Group: random.Uint64N(4), Priority: uint8(random.IntN(3))})
			pq.Push(all[len(all)-1])
			if r == 0 {
				pq.RestoreTurn(all[len(all)-1])
			}
		case r < 7 && pq.Available() > 0:
			peeked, e := pq.Peek(), pq.Pop()
			precedes := func(x *broker.Entry) bool {
				return !isHeld(x) && (x.Priority > e.Priority || x.Priority == e.Priority && x.Group == e.Group && x.Key < e.Key)
			}
			if e != peeked || isHeld(e) || slices.ContainsFunc(all, precedes) {
				t.Fatalf("got %+v after peeking at %+v, want the oldest entry of a free group with the highest priority", e, peeked)
			}
			all = slices.DeleteFunc(all, func(x *broker.Entry) bool { return x == e })
		case r == 7 && len(all) > 0:
			i := random.IntN(len(all))
			if !pq.Remove(all[i]) || pq.Remove(all[i]) {
				t.Fatalf("%+v was not removed exactly once", all[i])
			}
			all = slices.Delete(all, i, i+1)
		case r == 8:
			group := random.Uint64N(4)
			held[group] = !held[group]
			pq.SetHeld(group, held[group])
		}
		free := slices.DeleteFunc(slices.Clone(all), isHeld)
		scanned := slices.SortedFunc(func(yield func(*broker.Entry) bool) { pq.Scan(yield) }, func(a, b *broker.Entry) int { return int(a.Key) - int(b.Key) })
		if pq.Len() != len(all) || pq.Available() != len(free) || !slices.Equal(scanned, free) {
			t.Fatalf("got %d entries, %d available and %d scanned, want %d and %d", pq.Len(), pq.Available(), len(scanned), len(all), len(free))
		}
	}
	if got := pq.Drain(); !slices.Equal(got, all) {
		t.Errorf("drained %d entries, want all %d in key order", len(got), len(all))
	}
}
