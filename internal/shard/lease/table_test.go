package lease

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

var fiveLedgers = []string{"s-0", "s-1", "s-2", "s-3", "s-4"}

// converge lets the instances renew their leases and release those above their fair share until the
// table is stable. It returns the number of leases that were released.
func converge(t *table, instances ...string) (released int) {
	for range 3 {
		for _, self := range instances {
			t.renew(self, nil, 0)
			for _, name := range t.rebalance(self, fiveLedgers) {
				delete(t.Holders, name)
				released++
			}
		}
	}
	return released
}

func TestTable_RebalancesWithFewestMoves(t *testing.T) {
	var leases table
	for _, c := range []struct {
		instances string
		released  int
		want      []int
	}{
		{"c", 0, []int{5}},
		{"c b", 2, []int{3, 2}},
		{"c b a", 1, []int{2, 2, 1}},
		{"c b a d e f", 2, []int{1, 1, 1, 1, 1, 0}},
	} {
		instances := strings.Fields(c.instances)
		released := converge(&leases, instances...)
		var got []int
		for _, self := range instances {
			got = append(got, len(leases.held(self)))
		}
		if released != c.released || !slices.Equal(got, c.want) {
			t.Errorf("%+v: got shares %v after %d releases", c, got, released)
		}
	}
}

func TestTable_FreesLedgersOfDepartedInstances(t *testing.T) {
	var leases table
	converge(&leases, "a", "b", "c")
	want := leases.held("a")
	leases.leave("b")
	leases.renew("a", map[string]bool{"a": true, "c": true}, 0) // an instance never expires itself
	if got := leases.held("a"); len(leases.Instances) != 1 || len(leases.Holders) != len(want) || !maps.Equal(got, want) {
		t.Errorf("got %+v, want only instance a with %v", leases, want)
	}
}
