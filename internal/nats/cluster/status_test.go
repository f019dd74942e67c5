package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// newObservation returns the replies of three healthy nodes with one store, which n1 leads.
func newObservation() *observation {
	names := []string{"n1", "n2", "n3"}
	info := new(streamInfo)
	info.Cluster.Leader, info.State.LastSeq = "n1", 1000
	o := &observation{
		stores:  []wire.ClusterStore{{Name: "S", Service: "router", Shards: 2, WantReplicas: 3}},
		streams: []*streamInfo{info}, connected: wire.ClusterNode{Name: "n1", State: wire.NodeOnline}, hasMetaLeader: true,
		instances: []wire.Ready{{Service: "router", Instance: "n1", Ready: true, Shards: []string{"router-00", "router-01"}}},
	}
	for _, name := range names {
		o.agents = append(o.agents, report{
			Members: names, IsMetaLeader: name == "n1", Node: wire.ClusterNode{Name: name, State: wire.NodeOnline},
		})
		if name != "n1" {
			info.Cluster.Replicas = append(info.Cluster.Replicas, peerInfo{Name: name, Current: true, Silence: time.Millisecond})
		}
	}
	return o
}

func TestStatus_AssessesHealth(t *testing.T) {
	const healthy, degraded, unavailable = wire.HealthOK, wire.HealthDegraded, wire.HealthUnavailable
	for name, tc := range map[string]struct {
		change  func(o *observation, n3 *peerInfo)
		health  wire.Health
		problem string // the first
	}{
		"normal lag under load": {func(_ *observation, p *peerInfo) { p.Current, p.Lag = false, maxLag }, healthy, ""},
		"large lag":             {func(_ *observation, p *peerInfo) { p.Current, p.Lag = false, maxLag+1 }, degraded, "node n3 is lagging in 1 of 1 stores"},
		"empty replica":         {func(o *observation, p *peerInfo) { p.Current, p.Lag, o.streams[0].State.LastSeq = false, 8, 5 }, degraded, "node n3 is lagging"},
		"replica not joined":    {func(_ *observation, p *peerInfo) { p.Current = false }, degraded, "node n3 is lagging in 1 of 1 stores"},
		"hung node":             {func(o *observation, _ *peerInfo) { o.agents = o.agents[:2] }, degraded, "node n3 is offline"},
		"stopping node":         {func(o *observation, _ *peerInfo) { o.agents[2].Node.State = wire.NodeStopping }, degraded, "node n3 is stopping"},
		"not a member yet":      {func(o *observation, _ *peerInfo) { o.agents[0].Members = []string{"n1", "n2"} }, degraded, "node n3 is starting"},
		"stale leader":          {func(o *observation, _ *peerInfo) { o.agents = o.agents[:1] }, unavailable, "no quorum: 1 of 3 nodes can vote and 2 are needed"},
		"silent stream":         {func(o *observation, _ *peerInfo) { o.streams[0] = nil }, unavailable, "1 of 1 stores lack a responding leader"},
		"missing replica":       {func(o *observation, _ *peerInfo) { o.stores[0].WantReplicas = 5 }, degraded, "replicas are missing or being moved in 1 of 1 stores"},
		"unowned shard":         {func(o *observation, _ *peerInfo) { o.stores[0].Shards = 3 }, degraded, "no owner for 1 of 3 router shards"},
		"unready instance":      {func(o *observation, _ *peerInfo) { o.instances[0].Ready = false }, degraded, "router instance n1 is not ready"},
		"service never started": {func(o *observation, _ *peerInfo) { o.unstarted = []string{"dlq"} }, degraded, "the dlq service has not started yet"},
		"no report in time":     {func(o *observation, _ *peerInfo) { o.agents, o.hasAgentTimeout = nil, true }, degraded, "no node reported within 2s"},
		"unreadable layout":     {func(o *observation, _ *peerInfo) { o.unstarted, o.lacksLayout = []string{"dlq"}, true }, degraded, "the shards and their stores are unknown"},
		"external":              {func(o *observation, _ *peerInfo) { o.agents = nil }, healthy, ""},
		"external, hung":        {func(o *observation, p *peerInfo) { o.agents, p.Silence = nil, maxSilence }, degraded, "node n3 is offline"},
		"external, unknown name": {func(o *observation, p *peerInfo) {
			o.agents, *p = nil, peerInfo{Name: "Server name unknown at this time (peerID: x1)", ID: "x1", Offline: true}
		}, degraded, "node x1 is offline"},
		"external, no meta leader": {func(o *observation, _ *peerInfo) { o.agents, o.hasMetaLeader = nil, false }, unavailable, "no JetStream meta leader responded"},
		"external, single server": {func(o *observation, _ *peerInfo) {
			o.agents, o.streams[0], o.stores[0].WantReplicas = nil, new(streamInfo), 1
		}, healthy, ""},
	} {
		o := newObservation()
		tc.change(o, &o.streams[0].Cluster.Replicas[1])
		if got := o.status(); got.Health != tc.health || !strings.HasPrefix(strings.Join(got.Problems, "; "), tc.problem) {
			t.Errorf("%s: got %s %q, want %s %q", name, got.Health, got.Problems, tc.health, tc.problem)
		}
	}
}

func TestStatus_CountsToleratedFailures(t *testing.T) {
	for _, c := range []struct{ nodes, replicas, offline, lagging, want int }{
		{1, 1, 0, 0, 0}, {3, 1, 0, 0, 0}, {3, 3, 0, 0, 1}, {3, 3, 1, 0, 0}, {3, 3, 2, 0, 0}, {3, 3, 0, 1, 0}, {4, 3, 0, 0, 1}, {4, 3, 1, 0, 0},
		{5, 3, 0, 0, 1}, {5, 3, 2, 0, 0}, {5, 5, 0, 0, 2}, {5, 5, 1, 0, 1}, {5, 5, 1, 1, 0},
	} {
		o, names := newObservation(), []string{"n1", "n2", "n3", "n4", "n5"}[:c.nodes]
		o.agents, o.stores[0].WantReplicas, o.streams[0].Cluster.Replicas = nil, c.replicas, nil
		for _, name := range names[:c.nodes-c.offline] {
			o.agents = append(o.agents, report{Members: names, IsMetaLeader: name == "n1", Node: wire.ClusterNode{Name: name, State: wire.NodeOnline}})
		}
		for i, name := range names[1:c.replicas] {
			o.streams[0].Cluster.Replicas = append(o.streams[0].Cluster.Replicas, peerInfo{Name: name, Current: i >= c.lagging, Silence: time.Millisecond})
		}
		if got := *o.status().ToleratedFailures; got != c.want {
			t.Errorf("%+v: got %d tolerated failures, want %d", c, got, c.want)
		}
	}
}

func TestStatus_ToleratesNoFailureWhileNodeMustLeave(t *testing.T) {
	for _, c := range []struct {
		node wire.ClusterNode
		want int
	}{
		{wire.ClusterNode{State: wire.NodeOnline, Fault: &wire.NodeFault{Kind: wire.FaultClock}}, 1},
		{wire.ClusterNode{State: wire.NodeOnline, Fault: &wire.NodeFault{Kind: wire.FaultDamage}}, 0},
		{wire.ClusterNode{State: wire.NodeStopping}, 0},
	} {
		o := newObservation()
		o.agents[1].Node.State, o.agents[1].Node.Fault = c.node.State, c.node.Fault
		if got := *o.status().ToleratedFailures; got != c.want {
			t.Errorf("%s node with the fault %v: got %d tolerated failures, want %d", c.node.State, c.node.Fault, got, c.want)
		}
	}
}

// The status must name each impaired node with its own condition, and claim a lost quorum only if that is certain.
func TestStatus_ReportsEveryPairOfNodeConditions(t *testing.T) {
	type condition struct {
		state         wire.NodeState
		problem       string
		isReplicating bool
	}
	conditions := map[string]condition{
		"healthy": {wire.NodeOnline, "", true},
		"slow":    {wire.NodeUnresponsive, "is running but did not report", true},
		"hung":    {wire.NodeUnresponsive, "is running but did not report", false},
		"standby": {wire.NodeStandby, "is on standby: slow disk", false},
		"dead":    {wire.NodeOffline, "is offline", false},
	}
	for second, n2 := range conditions {
		for third, n3 := range conditions {
			o, pair := newObservation(), []condition{n2, n3}
			others := o.agents[1:]
			o.agents = slices.Clone(o.agents[:1])
			for i, c := range pair {
				r := others[i]
				if c.state == wire.NodeStandby {
					r.Node.State, r.Node.Fault = c.state, &wire.NodeFault{Kind: wire.FaultSlow, Detail: "slow disk"}
				}
				if c.state == r.Node.State {
					o.agents = append(o.agents, r)
				}
				if c.state != wire.NodeOffline {
					o.agents[0].ConnectedTo = append(o.agents[0].ConnectedTo, r.Node.Name)
				}
				if !c.isReplicating {
					o.streams[0].Cluster.Replicas[i].Silence = maxSilence
				}
			}
			s := o.status()
			problems := strings.Join(s.Problems, "; ")
			for i, c := range pair {
				if n := s.Nodes[i+1]; n.State != c.state || c.problem != "" && !strings.Contains(problems, "node "+n.Name+" "+c.problem) {
					t.Errorf("%s and %s: got %s %s and %q, want %s and %q", second, third, n.Name, n.State, problems, c.state, c.problem)
				}
			}
			isLost, isUnavailable := !isVoting(n2.state) && !isVoting(n3.state), !n2.isReplicating && !n3.isReplicating
			if strings.Contains(problems, "no quorum") != isLost || (s.Health == wire.HealthUnavailable) != isUnavailable {
				t.Errorf("%s and %s: got %s %q, want no quorum: %t, unavailable: %t", second, third, s.Health, problems, isLost, isUnavailable)
			}
		}
	}
}

func TestCheckRemoval_RefusesUnsafeRemovals(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes   int
		offline []string
		remove  string
		want    protocol.Code
		remedy  string
	}{
		"spare node":        {4, []string{"n3"}, "n3", "", ""},
		"one of two dead":   {5, []string{"n3", "n4"}, "n3", "", ""},
		"no name":           {4, nil, "", protocol.CodeInvalidArgs, "cluster status"},
		"unknown":           {4, nil, "n9", protocol.CodeNotFound, "n1, n2, n3, n4"},
		"running":           {4, nil, "n3", protocol.CodeConflict, "SIGTERM"},
		"too few nodes":     {3, []string{"n3"}, "n3", protocol.CodeConflict, "add a node first"},
		"no quorum":         {4, []string{"n3", "n4"}, "n3", protocol.CodeUnavailable, "start the offline nodes"},
		"no store majority": {5, []string{"n2", "n3"}, "n3", protocol.CodeConflict, "could lose data"},
	} {
		s := newStatus(tc.nodes)
		for i, n := range s.Nodes {
			if slices.Contains(tc.offline, n.Name) {
				s.Nodes[i].State = wire.NodeOffline
				setReplicas(s, n.Name, wire.ReplicaOffline)
			}
		}
		if err := checkRemoval(s, tc.remove); protocol.CodeOf(err) != tc.want || err != nil && !strings.Contains(err.Error(), tc.remedy) {
			t.Errorf("%s: got %v, want code %q with %q", name, err, tc.want, tc.remedy)
		}
	}
	if err := checkRemoval(&wire.ClusterStatus{External: true}, "n1"); protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("external cluster: got %v, want UNSUPPORTED", err)
	}
}

func TestCheckReports_RefusesWhileSilentNodeIsConnected(t *testing.T) {
	reports := newObservation().agents // of three nodes
	for connected, want := range map[int]protocol.Code{2: "", 3: protocol.CodeUnavailable} {
		reports[1].Connected = connected
		if err := checkReports(reports, "n4"); protocol.CodeOf(err) != want {
			t.Errorf("%d connected peers: got %v, want code %q", connected, err, want)
		}
	}
}
