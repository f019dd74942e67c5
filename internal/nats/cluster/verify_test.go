package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestCompare_FindsDifferences(t *testing.T) {
	type hashes = map[uint64]uint64
	digest := func(first, last, messages uint64, h hashes) digestReply {
		return digestReply{Hashes: h, Replica: Replica{Content: Content{First: first, Last: last, Messages: messages}}}
	}
	intact := digest(1, 3, 3, hashes{1: 1, 2: 2, 3: 3})
	for name, c := range map[string]struct {
		other   digestReply
		differs bool
	}{
		"behind":           {digest(1, 2, 2, hashes{1: 1, 2: 2}), false},
		"ahead and purged": {digest(3, 4, 2, hashes{3: 3, 4: 4}), false},
		"other content":    {digest(1, 3, 3, hashes{1: 1, 2: 9, 3: 3}), true},
		"lost start":       {digest(2, 3, 2, hashes{2: 2, 3: 3}), true},
		"ahead with a gap": {digest(1, 4, 3, hashes{1: 1, 3: 3, 4: 4}), true},
	} {
		if got := compare("S", []digestReply{intact, c.other}).Fault; (got != nil) != c.differs {
			t.Errorf("%s: got %v, want a difference: %v", name, got, c.differs)
		}
	}
}

func TestCompare_DecidesOnlyAgainstMinorityWithoutExtraMessages(t *testing.T) {
	digest := func(node string, hashes map[uint64]uint64) digestReply {
		return digestReply{Node: node, Hashes: hashes, Replica: Replica{Content: Content{First: 1, Last: 3, Messages: uint64(len(hashes))}}}
	}
	intact, diverged, incomplete := map[uint64]uint64{1: 1, 2: 2, 3: 3}, map[uint64]uint64{1: 1, 2: 9, 3: 3}, map[uint64]uint64{1: 1, 3: 3}
	for _, c := range []struct {
		majority, minority map[uint64]uint64
		isDecided          bool
	}{{intact, diverged, true}, {intact, incomplete, true}, {incomplete, intact, false}} {
		got := compare("S", []digestReply{digest("n1", c.majority), digest("n2", c.minority), digest("n3", c.majority)})
		if got.Fault == nil || got.IsDecided != c.isDecided || got.IsDecided && got.Nodes[0] != "n2" {
			t.Errorf("%v against %v: got %+v, want a decision against n2: %v", c.minority, c.majority, got, c.isDecided)
		}
	}
}

func TestIntactDigests_WaitsOnlyForChangeOfLeader(t *testing.T) {
	complete, leaderless := digestReply{Replica: Replica{Want: 3, IsComplete: true}}, digestReply{Replica: Replica{Want: 3}}
	for name, test := range map[string]struct {
		third                 []digestReply // the third node's successive replies
		wantIntact, wantCalls int
	}{
		"complete":         {[]digestReply{complete}, 3, 1},
		"change of leader": {[]digestReply{leaderless, complete}, 3, 2},
		"still copying":    {[]digestReply{leaderless}, 2, compareAttempts},
		"no replica":       {[]digestReply{{}, complete}, 2, 1},
		"damaged":          {[]digestReply{{Error: "damaged"}, complete}, 2, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			intact, _ := intactDigests(t.Context(), 3, func() []digestReply {
				calls++
				return []digestReply{complete, complete, test.third[min(calls, len(test.third))-1]}
			})
			if len(intact) != test.wantIntact || calls != test.wantCalls {
				t.Errorf("%s: got %d intact replicas after %d calls, want %d after %d", name, len(intact), calls, test.wantIntact, test.wantCalls)
			}
		})
	}
}

func TestStatus_RequiresEveryConfirmedWrite(t *testing.T) {
	var o observation
	store := wire.ClusterStore{Name: "S"}
	for name, r := range map[string]Replica{
		"leader": {IsLeader: true, IsComplete: true, Index: 9, Committed: 9}, "one write behind": {IsComplete: true, Index: 8}, "copying": {Index: 9},
	} {
		o.agents = append(o.agents, report{Node: wire.ClusterNode{Name: name}, Replicas: map[string]Replica{"S": r}})
		store.Replicas = append(store.Replicas, wire.Replica{Node: name, State: wire.ReplicaCurrent})
	}
	o.latest = o.agents
	o.applyReports(&store)
	if countReplicas(&store, wire.ReplicaCurrent) != 1 {
		t.Errorf("got %+v, want only the leader to be current", store.Replicas)
	}
}
