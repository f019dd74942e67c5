package workers

import (
	"slices"
	"strings"
	"testing"
	"time"
	"unique"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/workers/allowance"
)

func TestSlots_GrantsInOrderAcrossShards(t *testing.T) {
	t.Parallel()
	var slots Slots
	slots.SetLimit(1)
	a, b := slots.Open(new(clock.Tick)), slots.Open(new(clock.Tick))
	var granted []string
	acquire := func(account *SlotAccount, name string, want bool) {
		t.Helper()
		if _, got := account.Acquire(Rank{}, 0, func(int) { granted = append(granted, name) }); got != want {
			t.Fatalf("acquiring for %s: got %t, want %t", name, got, want)
		}
	}
	expect := func(want ...string) {
		t.Helper()
		if !slices.Equal(granted, want) {
			t.Fatalf("got the grants %q, want %q", granted, want)
		}
		granted = nil
	}
	acquire(a, "a1", true)
	acquire(b, "b1", false)
	acquire(a, "a2", false)
	a.Release(nil)
	expect("b1")
	acquire(b, "b2", false)
	acquire(a, "a3", false)
	b.Close() // frees the slot of b1, and b2 leaves the line
	expect("a2")
	a.Force()
	a.Release(nil)
	expect()
	slots.SetLimit(2)
	expect("a3")
}

func TestSlots_PrefetchDoesNotStarveWaiterThatNeedsFreeSlot(t *testing.T) {
	t.Parallel()
	var slots Slots
	slots.SetLimit(1)
	a, b := slots.Open(new(clock.Tick)), slots.Open(new(clock.Tick))
	for range 8 {
		a.Force()
		a.Release(&allowance.Sample{Elapsed: time.Millisecond, Ran: time.Microsecond})
	}
	var depths []int
	record := func(depth int) { depths = append(depths, depth) }
	a.Force()
	for _, maxDepth := range []int{allowance.Max, 0, allowance.Max} {
		if depth, ok := b.Acquire(Rank{}, maxDepth, record); ok {
			record(depth)
		}
	}
	a.Release(nil)
	b.Release(nil)
	if want := []int{1, 0, 1}; !slices.Equal(depths, want) {
		t.Errorf("got slots with the depths %v, want %v", depths, want)
	}
}

func TestSlots_ServeOlderRunsFirstAndUsersInTurn(t *testing.T) {
	t.Parallel()
	type queue struct {
		name, user string
		started    int64
	}
	for want, queues := range map[string][]queue{
		"oooyooomoooy": {{"y", "a", 3}, {"m", "a", 2}, {"o", "a", 1}},
		"obobobybobob": {{"y", "a", 3}, {"o", "a", 1}, {"b", "b", 9}},
		"xryrxryrxryr": {{"x", "a", 0}, {"y", "a", 0}, {"r", "a", 1}},
	} {
		var slots Slots
		account := slots.Open(new(clock.Tick))
		var granted []string
		var latest queue
		wait := func(q queue) {
			account.Acquire(Rank{unique.Make(q.user), q.started}, 0, func(int) { granted, latest = append(granted, q.name), q })
		}
		for _, q := range queues {
			wait(q)
		}
		for slots.SetLimit(1); len(granted) < 12; account.Release(nil) {
			wait(latest)
		}
		if got := strings.Join(granted, ""); got != want {
			t.Errorf("got the grants %q, want %q", got, want)
		}
	}
}
