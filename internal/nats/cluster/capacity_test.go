package cluster

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestCapacity_IgnoresOnlyDiskThatClusterCanSpare(t *testing.T) {
	node := func(name string, capacity int64, state wire.NodeState, connected int) report {
		return report{
			Members: []string{"a", "b", "c"}, Connected: connected,
			Node: wire.ClusterNode{Name: name, State: state}, Capacity: capacity,
		}
	}
	small, medium, large := node("a", 1, wire.NodeOnline, 2), node("b", 2, wire.NodeOnline, 2), node("c", 3, wire.NodeOnline, 2)
	all := new(capacities).next([]report{large, small, medium})
	if got := all.limit(false); got != (Capacity{"a", 1}) {
		t.Errorf("with one replica: got %v, want the smallest disk", got)
	}
	for name, c := range map[string]struct {
		reports []report
		want    string
	}{
		"all vote":            {[]report{small, medium, large}, "b"},
		"largest is slow":     {[]report{small, medium}, "b"},
		"smallest on standby": {[]report{node("a", 1, wire.NodeStandby, 2), medium, large}, "b"},
		"largest on standby":  {[]report{small, medium, node("c", 3, wire.NodeStandby, 2)}, "a"},
		"largest is offline":  {[]report{node("a", 1, wire.NodeOnline, 1), node("b", 2, wire.NodeOnline, 1)}, "a"},
	} {
		if got := all.next(c.reports).limit(true); got.Node != c.want {
			t.Errorf("%s: got %v, want the disk of %s", name, got, c.want)
		}
	}
}
