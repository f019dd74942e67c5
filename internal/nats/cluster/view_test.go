package cluster

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// viewAcrossBrokenLink returns the view of self, which has reached other only through n3 for the given time.
func viewAcrossBrokenLink(self, other wire.ClusterNode, connected int, elapsed time.Duration) *View {
	reports := []report{{Node: self, Members: []string{"peer id"}}, {
		Node: wire.ClusterNode{Name: "n3", State: wire.NodeOnline}, Peers: []wire.ClusterNode{self, other},
		Members: []string{"n1", "n2", "n3"},
	}}
	start := time.Unix(1, 0)
	return new(View).next(self, reports, connected, start).next(self, reports, connected, start.Add(elapsed))
}

func TestLinkFault_SelectsExactlyOneEnd(t *testing.T) {
	states := []wire.NodeState{wire.NodeOnline, wire.NodeStarting}
	for i := range 4 {
		a, b := wire.ClusterNode{Name: "n1", State: states[i/2]}, wire.ClusterNode{Name: "n2", State: states[i%2]}
		ofA, ofB := viewAcrossBrokenLink(a, b, 1, linkDelay), viewAcrossBrokenLink(b, a, 1, linkDelay)
		if (ofA.LinkFault() == nil) == (ofB.LinkFault() == nil) || !ofA.CanSpare() {
			t.Errorf("%s and %s: got the faults %v and %v, want one", a.State, b.State, ofA.LinkFault(), ofB.LinkFault())
		}
	}
}

func TestLinkFault_IgnoresOtherFailures(t *testing.T) {
	a, b := wire.ClusterNode{Name: "n1", State: wire.NodeOnline}, wire.ClusterNode{Name: "n2", State: wire.NodeOnline}
	onStandby := viewAcrossBrokenLink(b, wire.ClusterNode{Name: "n1", State: wire.NodeStandby}, 1, linkDelay)
	unwitnessed := viewAcrossBrokenLink(b, a, 1, linkDelay)
	unwitnessed.direct[0].State = wire.NodeStarting
	for name, v := range map[string]*View{
		"third node is starting": unwitnessed,

		"recent failure": viewAcrossBrokenLink(b, a, 1, linkDelay/2), "slow peer": viewAcrossBrokenLink(b, a, 2, linkDelay), "peer on standby": onStandby,
	} {
		if got := v.LinkFault(); got != nil {
			t.Errorf("%s: got %v, want no fault", name, got)
		}
	}
	if onStandby.CanSpare() {
		t.Error("a second node may go on standby")
	}
}

func TestCanSpare_CountsNodeWithWrongClock(t *testing.T) {
	v := View{self: wire.ClusterNode{Name: "n1"}, members: []string{"n1", "n2", "n3"}, direct: []wire.ClusterNode{
		{Name: "n2", State: wire.NodeOnline},
		{Name: "n3", State: wire.NodeOnline, Fault: &wire.NodeFault{Kind: wire.FaultClock}},
	}}
	if !v.CanSpare() {
		t.Error("got a node that must stay because of a peer's clock, want it to be free to leave")
	}
}

func TestCanSpareSlow_RecallsNodeOnlyForQuorum(t *testing.T) {
	healthy := wire.ClusterNode{Name: "n2", State: wire.NodeOnline}
	wrongClock := wire.ClusterNode{Name: "n3", State: wire.NodeOnline, Fault: &wire.NodeFault{Kind: wire.FaultClock}}
	for name, c := range map[string]struct {
		replies   []wire.ClusterNode
		connected int
		want      bool
	}{
		"peer failed": {[]wire.ClusterNode{healthy}, 1, false},
		"late reply":  {[]wire.ClusterNode{healthy}, 2, true},
		"wrong clock": {[]wire.ClusterNode{healthy, wrongClock}, 2, true},
	} {
		v := View{self: wire.ClusterNode{Name: "n1"}, members: []string{"n1", "n2", "n3"}, direct: c.replies}
		if got := v.CanSpareSlow(c.connected); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
