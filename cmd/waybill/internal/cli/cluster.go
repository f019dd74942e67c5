package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// errUnhealthy makes cluster status exit with ExitUnhealthy. The status has already been printed.
var errUnhealthy = errors.New("the cluster is not healthy")

type clusterCmd struct {
	Status clusterStatusCmd `cmd:"" help:"Show the nodes, leaders, replica lag and shard owners."`
	Verify clusterVerifyCmd `cmd:"" help:"Read all replicas from disk and compare them."`
	Remove clusterRemoveCmd `cmd:"" help:"Permanently remove a stopped node from the cluster."`
}

type clusterStatusCmd struct{}

func (*clusterStatusCmd) Run(a *app) error {
	user, err := a.flags.Login.user()
	if err != nil {
		return err
	}
	s, err := request(a, cluster.RequestStatus, user == "" || user == setup.ServiceUser)
	if err != nil {
		return err
	}
	if s.Health == wire.HealthUnknown {
		return a.showPartial(s, s.Problems, func() { printInstances(a, &s) })
	}
	if err := a.show(s, func() { printCluster(a, &s) }); err != nil || s.Health == wire.HealthOK {
		return err
	}
	return errUnhealthy
}

func printCluster(a *app, s *wire.ClusterStatus) {
	printNodes(a, s)
	a.printf("")
	stores := newGrid("STORE", "SHARDS", "LEADER", "LAG", "REPLICAS")
	for i := range s.Stores {
		store := &s.Stores[i]
		shards, lag, replicas := "-", uint64(0), make([]string, len(store.Replicas))
		if store.Shards > 0 {
			shards = count(store.Shards).String()
		}
		for j, r := range store.Replicas {
			lag, replicas[j] = max(lag, r.Lag), r.Node
			if r.State != wire.ReplicaCurrent {
				replicas[j] += " (" + string(r.State) + ")"
			}
		}
		if len(replicas) == 0 { // the store did not respond
			stores.row(store.Name, shards, unknown, unknown, unknown)
		} else {
			stores.row(store.Name, shards, cmp.Or(store.Leader, "none"), lag, strings.Join(replicas, ", "))
		}
	}
	stores.write(a.stdout)
	a.printf("")
	printInstances(a, s)
	a.printf("")
	printTolerance(a, s)
	a.printf("%s", healthSummary(s))
}

// printTolerance prints how many nodes can fail, and the cause if the number of nodes suggests more.
func printTolerance(a *app, s *wire.ClusterStatus) {
	if s.ToleratedFailures == nil {
		return
	}
	cause := ""
	if len(s.Stores) > 0 && !s.External {
		if replicas := s.Stores[0].WantReplicas; replicas > 0 && (replicas-1)/2 < (len(s.Nodes)-1)/2 {
			cause = fmt.Sprintf(" (each store has %s on the %d nodes; see docs/how-to/run-a-cluster.md#add-nodes)", plural(int64(replicas), "replica", "replicas"), len(s.Nodes))
		}
	}
	a.printf("node failures tolerated: %d%s", *s.ToleratedFailures, cause)
}

func printInstances(a *app, s *wire.ClusterStatus) {
	owners := newGrid("SERVICE", "INSTANCE", "VERSION", "READY", "SHARDS")
	for _, i := range s.Instances {
		ready := "no"
		if i.Ready {
			ready = "yes"
		}
		owners.row(i.Service, i.Instance, i.Version, ready, cmp.Or(strings.ReplaceAll(strings.Join(i.Shards, " "), i.Service+"-", ""), "-"))
	}
	owners.write(a.stdout)
}

func printNodes(a *app, s *wire.ClusterStatus) {
	g := newGrid("NODE", "STATE", "ADDRESS", "NATS", "WAYBILL", "LEADER OF")
	for _, n := range s.Nodes {
		var led int64
		for i := range s.Stores {
			if s.Stores[i].Leader == n.Name {
				led++
			}
		}
		leads := plural(led, "store", "stores")
		if n.Name == s.MetaLeader {
			leads += ", meta"
		}
		g.row(n.Name, string(n.State), cmp.Or(n.Address, "-"), cmp.Or(n.NATSVersion, "-"), cmp.Or(n.Version, "-"), leads)
	}
	g.write(a.stdout)
	if s.External {
		a.printf("external NATS: only servers with a replica are listed, and the meta leader is not visible")
	}
}

// healthSummary returns the health of the cluster as one line.
func healthSummary(s *wire.ClusterStatus) string {
	if s.Health == wire.HealthOK {
		return fmt.Sprintf("%s: %s online, all replicas are current and all shards have an owner", s.Health, plural(int64(len(s.Nodes)), "node is", "nodes are"))
	}
	return fmt.Sprintf("%s: %s", s.Health, strings.Join(s.Problems, "; "))
}

// verifyPartTimeout limits the request for one part of a verification.
const verifyPartTimeout = 2 * time.Minute

type clusterVerifyCmd struct{}

// verification is the JSON output of cluster verify.
type verification struct {
	Stores   int64    `json:"stores"`
	Bytes    uint64   `json:"bytes"` // of one replica of each store
	Problems []string `json:"problems"`
}

func (*clusterVerifyCmd) Run(a *app) error {
	v := verification{Problems: []string{}}
	for q := new(wire.VerifyRequest); q != nil; {
		part, err := requestWithin(a, verifyPartTimeout, mesh.Sender(wire.OpClusterVerify), *q)
		if err != nil {
			return err
		}
		if q.From == 0 {
			v.Stores, v.Bytes = v.Stores+1, v.Bytes+part.Bytes
		}
		a.hintf("read %d%% of %s (%.1f MiB)", part.Percent, part.Store, float64(part.Bytes)/(1<<20))
		q, v.Problems = part.Next, append(v.Problems, slices.DeleteFunc(part.Problems, func(p string) bool { return slices.Contains(v.Problems, p) })...)
	}
	s, err := call(a, wire.OpClusterStatus, protocol.Empty{})
	if err != nil && len(v.Problems) == 0 {
		return err
	}
	for _, n := range s.Nodes {
		if n.Fault != nil && !slices.Contains(v.Problems, n.Fault.Detail) {
			v.Problems = append(v.Problems, "node "+n.Name+": "+n.Fault.Detail)
		} else if n.State == wire.NodeOffline || n.State == wire.NodeUnresponsive {
			v.Problems = append(v.Problems, "node "+n.Name+" is "+string(n.State))
		}
	}
	if err := a.show(v, func() { v.print(a) }); err != nil || len(v.Problems) == 0 {
		return err
	}
	return errUnhealthy
}

func (v *verification) print(a *app) {
	if len(v.Problems) == 0 {
		a.printf("verified: all replicas of %s (%.1f MiB) are intact and equal", plural(v.Stores, "store", "stores"), float64(v.Bytes)/(1<<20))
		return
	}
	for _, problem := range v.Problems {
		a.printf("%s", problem)
	}
	a.printf("not verified: do not delete or replace the data of a running node; check %s, and see docs/how-to/recover-from-damage.md", a.command("cluster status"))
}

type clusterRemoveCmd struct {
	Node string `arg:"" help:"Name of the node, as cluster status lists it."`
}

func (c *clusterRemoveCmd) Run(a *app) error {
	q := wire.NodeRemoveRequest{Node: c.Node}
	if _, err := call(a, wire.OpClusterRemove, q); err != nil {
		return err
	}
	return a.show(q, func() {
		a.printf("removed node %s; remove its address from --peers, and keep its data directory until `waybill cluster verify` succeeds", c.Node)
		a.printf("its replicas are being copied to other nodes; follow the progress with %s", a.command("cluster status"))
	})
}
