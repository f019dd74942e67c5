package lease

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

var fiveLedgers = []string{"s-0", "s-1", "s-2", "s-3", "s-4"}

// converge lets the instances renew their leases and release those above their fair share until the
// table is stable. It returns the number of leases that were released.
func converge(t *table, instances ...string) (released int) {
	for range 3 {
		for _, self := range instances {
			t.renew(self, nil)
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
	leases.renew("a", map[string]bool{"a": true, "c": true}) // an instance never expires itself
	if got := leases.held("a"); len(leases.Instances) != 1 || len(leases.Holders) != len(want) || !maps.Equal(got, want) {
		t.Errorf("got %+v, want only instance a with %v", leases, want)
	}
}

func TestPeerView_Expiry(t *testing.T) {
	const ttl = 4 * time.Second
	view := peerView{}
	for _, c := range []struct {
		second    int64
		heartbeat uint64
		expired   bool
		alive     int
	}{
		{0, 1, false, 0}, // a heartbeat that never changed may be left over from a crash
		{2, 2, false, 1},
		{4, 2, false, 1},
		{6, 2, true, 1},
		{7, 3, false, 1},
		{20, 3, false, 1}, // this instance was paused, so the timer restarts
		{22, 3, false, 1},
		{24, 3, true, 1},
	} {
		expired := view.expired(time.Unix(c.second, 0), ttl, map[string]holder{"peer": {c.heartbeat}})["peer"]
		if alive := view.countAlive("self"); expired != c.expired || alive != c.alive {
			t.Errorf("%+v: got expired %t and %d alive", c, expired, alive)
		}
	}
	view.expired(time.Unix(25, 0), ttl, nil)
	if got := view.countAlive("self"); got != 0 {
		t.Errorf("got %d alive after the peer left, want 0", got)
	}
}
