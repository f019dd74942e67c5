package cluster

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// viewAcrossBrokenLink returns the view of self, which has reached other only through n3 for the given time.
func viewAcrossBrokenLink(self, other protocol.ClusterNode, connected int, elapsed time.Duration) *View {
	reports := []report{{Node: self, Membership: Membership{Members: []string{"peer id"}}}, {
		Node: protocol.ClusterNode{Name: "n3", State: protocol.NodeOnline}, Peers: []protocol.ClusterNode{self, other},
		Membership: Membership{Members: []string{"n1", "n2", "n3"}},
	}}
	start := time.Unix(1, 0)
	return new(View).next(self, reports, connected, start).next(self, reports, connected, start.Add(elapsed))
}

func TestLinkFault_SelectsExactlyOneEnd(t *testing.T) {
	states := []protocol.NodeState{protocol.NodeOnline, protocol.NodeStarting}
	for i := range 4 {
		a, b := protocol.ClusterNode{Name: "n1", State: states[i/2]}, protocol.ClusterNode{Name: "n2", State: states[i%2]}
		ofA, ofB := viewAcrossBrokenLink(a, b, 1, linkDelay), viewAcrossBrokenLink(b, a, 1, linkDelay)
		if (ofA.LinkFault() == nil) == (ofB.LinkFault() == nil) || !ofA.CanSpare() {
			t.Errorf("%s and %s: got the faults %v and %v, want one", a.State, b.State, ofA.LinkFault(), ofB.LinkFault())
		}
	}
}

func TestLinkFault_IgnoresOtherFailures(t *testing.T) {
	a, b := protocol.ClusterNode{Name: "n1", State: protocol.NodeOnline}, protocol.ClusterNode{Name: "n2", State: protocol.NodeOnline}
	onStandby := viewAcrossBrokenLink(b, protocol.ClusterNode{Name: "n1", State: protocol.NodeStandby}, 1, linkDelay)
	for name, v := range map[string]*View{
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
