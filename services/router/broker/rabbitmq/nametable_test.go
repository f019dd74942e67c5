//go:build !no_rabbitmq

package rabbitmq

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
	"uuid"
)

// refusals reserves n names and returns how many were refused.
func refusals(table *nameTable, n int, name func(i int) string) (refused int) {
	for i := range n {
		if !table.reserve(name(i)) {
			refused++
		}
	}
	return refused
}

func TestNameTable_RefusesOnlyOverfullBuckets(t *testing.T) {
	t.Parallel()
	table := &nameTable{prefix: raftPrefix("/"), names: map[string]nameEntry{}}
	if got := refusals(table, 3000, func(int) string { return "iii.orders.observer:" + uuid.NewV4().String() + ".dlq" }); got > 0 {
		t.Errorf("got %d refusals of random names, want none", got)
	}
	table = &nameTable{prefix: raftPrefix("/"), names: map[string]nameEntry{}}
	sequential := func(i int) string {
		return fmt.Sprintf("iii.__fn_queue::customer-orders-of-tenant-%d::dlq.queue", 100+i)
	}
	if got, want := refusals(table, 100, sequential), 100-maxBucketBytes/table.sizeOf(sequential(0)); got != want {
		t.Errorf("got %d refusals of sequential names, want %d", got, want)
	}
}

// The values are those of erlang:phash2 in OTP 27, which has 27 bits.
func TestAtomHash_MatchesErlang(t *testing.T) {
	t.Parallel()
	for atom, want := range map[string]uint32{"%2F_iii.orders.observer:node-100.dlq": 89841553, "orders_iii.__fn_queue::tenant-7::dlq.queue": 14098661} {
		if got := atomHash(atom) % (1 << 27); got != want {
			t.Errorf("%s: got %d, want %d", atom, got, want)
		}
	}
}

func TestNameTable_FreesDeletedAndUndeclaredNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		table := &nameTable{names: map[string]nameEntry{}}
		name := func(i int) string { return fmt.Sprintf("iii.orders.observer:node-%d.dlq", 100+i) }
		room := 400 - refusals(table, 400, name)
		table.add(name(0))
		table.add(name(1))
		table.remove(name(1))
		<-time.After(2 * reservationTTL)
		if got := 400 - refusals(table, 400, func(i int) string { return name(400 + i) }); got != room-1 {
			t.Errorf("got room for %d names, want %d", got, room-1)
		}
	})
}
