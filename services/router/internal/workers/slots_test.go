package workers

import (
	"slices"
	"testing"
	"time"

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
		if _, got := account.Acquire(0, func(int) { granted = append(granted, name) }); got != want {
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
		if depth, ok := b.Acquire(maxDepth, record); ok {
			record(depth)
		}
	}
	a.Release(nil)
	b.Release(nil)
	if want := []int{1, 0, 1}; !slices.Equal(depths, want) {
		t.Errorf("got slots with the depths %v, want %v", depths, want)
	}
}
