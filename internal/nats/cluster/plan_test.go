package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// newStatus returns a healthy cluster with the default layout. The first three nodes hold all
// replicas, and n1 leads all stores.
func newStatus(nodes int) *wire.ClusterStatus {
	s := &wire.ClusterStatus{MetaLeader: "n1"}
	for n := range nodes {
		s.Nodes = append(s.Nodes, wire.ClusterNode{Name: "n" + strconv.Itoa(n+1), State: wire.NodeOnline})
	}
	add := func(service string, shards ...int) {
		for i, n := range shards {
			store := wire.ClusterStore{Name: fmt.Sprintf("%s_%d", service, i), Service: service, Shards: n, Leader: "n1", WantReplicas: 3}
			for _, node := range s.Nodes[:3] {
				store.Replicas = append(store.Replicas, wire.Replica{Node: node.Name, State: wire.ReplicaCurrent})
			}
			s.Stores = append(s.Stores, store)
		}
	}
	add("router", 3, 3, 3, 3, 2, 2)
	add("retry", 2, 1, 1)
	add("dlq", 2, 1, 1)
	add("", 0, 0, 0, 0, 0, 0)
	return s
}

func skipNone(move) bool { return false }

// setReplicas sets the state of all replicas on a node.
func setReplicas(s *wire.ClusterStatus, node string, state wire.ReplicaState) {
	for _, store := range s.Stores {
		for i := range store.Replicas {
			if store.Replicas[i].Node == node {
				store.Replicas[i].State = state
			}
		}
	}
}

// tally counts, by node, the replicas of a service's stores and the shards that it leads. The service
// "*" selects all stores.
func tally(s *wire.ClusterStatus, service string) (replicas, shards map[string]int) {
	replicas, shards = map[string]int{}, map[string]int{}
	for _, store := range s.Stores {
		if service == "*" || store.Service == service {
			shards[store.Leader] += store.Shards
			for _, r := range store.Replicas {
				replicas[r.Node]++
			}
		}
	}
	return replicas, shards
}

// settle applies the planned moves as JetStream would, until there are none, and returns them.
func settle(t *testing.T, s *wire.ClusterStatus, random *rand.Rand) (moves []move) {
	t.Helper()
	for {
		m, ok := plan(s, skipNone)
		if !ok {
			return moves
		}
		if moves = append(moves, m); len(moves) > 60 {
			t.Fatalf("got moves %v, want them to end", moves)
		}
		store := &s.Stores[slices.IndexFunc(s.Stores, func(store wire.ClusterStore) bool { return store.Name == m.store })]
		if m.to != "" {
			store.Leader = m.to
			continue
		}
		on := func(node string) int {
			return slices.IndexFunc(store.Replicas, func(r wire.Replica) bool { return r.Node == node })
		}
		held, _ := tally(s, "*")
		others := slices.DeleteFunc(eligibleNodes(s), func(node string) bool { return on(node) >= 0 })
		random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
		store.Replicas[on(m.from)].Node = slices.MinFunc(others, func(a, b string) int { return held[a] - held[b] })
		if store.Leader == m.from {
			store.Leader = store.Replicas[random.IntN(3)].Node
		}
	}
}

func TestPlan_LimitsEachOfThreeNodesTo45Percent(t *testing.T) {
	for placement := range 729 { // every placement of the six router leaders
		s := newStatus(3)
		for i, rest := 0, placement; i < 6; i, rest = i+1, rest/3 {
			s.Stores[i].Leader = s.Nodes[rest%3].Name
		}
		moves := settle(t, s, nil)
		for service, total := range map[string]int{"router": 16, "*": 24} {
			_, shards := tally(s, service)
			for node, n := range shards {
				if 100*n > 45*total {
					t.Fatalf("placement %d: after %v, %s leads %d of %d shards of %s, want at most 45%%", placement, moves, node, n, total, service)
				}
			}
		}
	}
}

func TestIsBalanced_RequiresEvenLeadersAndCurrentNodes(t *testing.T) {
	s := newStatus(3)
	if IsBalanced(s) {
		t.Error("got true while one node leads all stores, want false")
	}
	settle(t, s, rand.New(rand.NewPCG(1, 1)))
	if !IsBalanced(s) {
		t.Error("got false after all moves, want true")
	}
	setReplicas(s, "n3", wire.ReplicaLagging)
	if IsBalanced(s) {
		t.Error("got true while a node lags, want false")
	}
}

func TestPlan_MovesRouterLeadersFirst(t *testing.T) {
	moves := settle(t, newStatus(3), nil)
	isRouter := func(m move) bool { return m.store[:2] == "ro" }
	if first := slices.IndexFunc(moves, func(m move) bool { return !isRouter(m) }); first < 1 || slices.ContainsFunc(moves[first:], isRouter) {
		t.Errorf("got moves %v, want those of the router first", moves)
	}
}

func TestPlan_AvoidsNodesThatAreNotReady(t *testing.T) {
	for name, impair := range map[string]func(*wire.ClusterStatus){
		"stopping":            func(s *wire.ClusterStatus) { s.Nodes[2].State = wire.NodeStopping },
		"starting":            func(s *wire.ClusterStatus) { s.Nodes[2].State = wire.NodeStarting },
		"offline":             func(s *wire.ClusterStatus) { s.Nodes[2].State = wire.NodeOffline },
		"one lagging replica": func(s *wire.ClusterStatus) { s.Stores[17].Replicas[2].State = wire.ReplicaLagging },
	} {
		s := newStatus(3)
		impair(s)
		settle(t, s, nil)
		if _, got := tally(s, "*"); got["n3"] != 0 || got["n2"] != 12 {
			t.Errorf("%s: got shards %v, want 12 on n2 and none on n3", name, got)
		}
	}
}

func TestPlan_WaitsForElectionsAndMoves(t *testing.T) {
	leaderless, moving := newStatus(3), newStatus(3)
	leaderless.Stores[7].Leader, moving.Stores[7].Moving = "", true
	for _, s := range []*wire.ClusterStatus{leaderless, moving} {
		if m, ok := plan(s, skipNone); ok {
			t.Errorf("got move %v, want none while a store is %+v", m, s.Stores[7])
		}
	}
}

func TestPlan_GivesNewNodesReplicasAndLeaders(t *testing.T) {
	for seed := range uint64(100) {
		s, random := newStatus(5), rand.New(rand.NewPCG(seed, 0))
		for i := range s.Stores {
			s.Stores[i].Leader = s.Nodes[random.IntN(3)].Name
		}
		settle(t, s, random)
		all, _ := tally(s, "*")
		routers, shards := tally(s, "router")
		for _, n := range s.Nodes {
			if all[n.Name] < 10 || all[n.Name] > 11 || routers[n.Name] < 2 || shards[n.Name] == 0 {
				t.Fatalf("seed %d: got replicas %v, router replicas %v and led shards %v; want 10 or 11, at least 2 and at least 1 per node", seed, all, routers, shards)
			}
		}
	}
}

func TestPlan_MovesNoReplicaOfExternalOrIncompleteCluster(t *testing.T) {
	external, incomplete := newStatus(5), newStatus(5)
	external.External, incomplete.Nodes[4].State = true, wire.NodeOffline
	for _, s := range []*wire.ClusterStatus{external, incomplete} {
		if moves := settle(t, s, nil); slices.ContainsFunc(moves, func(m move) bool { return m.to == "" }) {
			t.Errorf("got moves %v, want only leader transfers", moves)
		}
	}
}

func TestPacer_WaitsUntilNodesHaveSettled(t *testing.T) {
	var p pacer
	s, now := newStatus(3), time.Unix(0, 0)
	for i, step := range []struct {
		after time.Duration
		n3    wire.ReplicaState
		want  bool
	}{
		{0, wire.ReplicaCurrent, false},
		{settleTime, wire.ReplicaLagging, false},
		{settleTime, wire.ReplicaCurrent, false},
		{settleTime / 2, wire.ReplicaCurrent, false},
		{settleTime / 2, wire.ReplicaCurrent, true},
	} {
		now = now.Add(step.after)
		setReplicas(s, "n3", step.n3)
		if _, got := p.next(s, now); got != step.want {
			t.Errorf("step %d: got a move %v, want %v", i, got, step.want)
		}
	}
}

func TestPacer_DoesNotRepeatIneffectiveMove(t *testing.T) {
	var p pacer
	s, start, seen := newStatus(3), time.Unix(0, 0), map[move]bool{}
	for now := start; now.Sub(start) < repeatDelay; now = now.Add(moveInterval) {
		m, ok := p.next(s, now)
		if ok && seen[m] {
			t.Fatalf("got move %v again after %v, want it delayed by %v", m, now.Sub(start), repeatDelay)
		}
		seen[m] = true
	}
	if _, ok := p.next(s, start.Add(2*repeatDelay)); !ok {
		t.Error("got no move after the delay, want one")
	}
}
