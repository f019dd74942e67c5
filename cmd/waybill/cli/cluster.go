package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// clusterStatusTimeout allows for a busy machine. A registry replies within about 2 s.
const clusterStatusTimeout = 8 * time.Second

// errUnhealthy makes cluster status exit with ExitUnhealthy. The status has already been printed.
var errUnhealthy = errors.New("the cluster is not healthy")

type clusterCmd struct {
	Status clusterStatusCmd `cmd:"" help:"Show the nodes, leaders, replica lag and shard owners."`
	Remove clusterRemoveCmd `cmd:"" help:"Permanently remove a stopped node from the cluster."`
}

type clusterStatusCmd struct{}

func (*clusterStatusCmd) Run(a *app) error {
	s, err := clusterStatus(a)
	if err != nil {
		return err
	}
	if err := a.show(s, func() { printCluster(a, &s) }); err != nil || s.Health == protocol.HealthOK {
		return err
	}
	return errUnhealthy
}

func clusterStatus(a *app) (protocol.ClusterStatus, error) {
	return withAdmin(a, clusterStatusTimeout, func(ctx context.Context, ac *admin.Client) (protocol.ClusterStatus, error) {
		s, err := ac.ClusterStatus(ctx)
		if mesh.IsNoResponders(err) || protocol.CodeOf(err) == protocol.CodeTimeout {
			err = protocol.Errorf(protocol.CodeUnavailable, "NATS is running, but no registry responded\n"+
				"  next: services do not start without a quorum, so start a majority of the nodes, or all nodes of a new cluster; the log of a waiting node or service gives the reason")
		}
		return s, err
	})
}

func printCluster(a *app, s *protocol.ClusterStatus) {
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
			if r.State != protocol.ReplicaCurrent {
				replicas[j] += " (" + string(r.State) + ")"
			}
		}
		stores.row(store.Name, shards, cmp.Or(store.Leader, "none"), lag, cmp.Or(strings.Join(replicas, ", "), unknown))
	}
	stores.write(a.stdout)
	a.printf("")
	owners := newGrid("SERVICE", "INSTANCE", "VERSION", "READY", "SHARDS")
	for _, i := range s.Instances {
		ready := "no"
		if i.Ready {
			ready = "yes"
		}
		owners.row(i.Service, i.Instance, i.Version, ready, cmp.Or(strings.ReplaceAll(strings.Join(i.Shards, " "), i.Service+"-", ""), "-"))
	}
	owners.write(a.stdout)
	a.printf("\n%s", healthSummary(s))
}

func printNodes(a *app, s *protocol.ClusterStatus) {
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
func healthSummary(s *protocol.ClusterStatus) string {
	if s.Health == protocol.HealthOK {
		return fmt.Sprintf("%s: %s online, all replicas are current and all shards have an owner", s.Health, plural(int64(len(s.Nodes)), "node is", "nodes are"))
	}
	return fmt.Sprintf("%s: %s", s.Health, strings.Join(s.Problems, "; "))
}

type clusterRemoveCmd struct {
	Node string `arg:"" help:"Name of the node, as cluster status lists it."`
}

func (c *clusterRemoveCmd) Run(a *app) error {
	q := protocol.NodeRemoveRequest{Node: c.Node}
	if _, err := request(a, (*admin.Client).RemoveNode, q); err != nil {
		return err
	}
	return a.show(q, func() {
		a.printf("removed node %s; delete its data directory and remove its address from --peers", c.Node)
		a.printf("its replicas are being copied to other nodes; follow the progress with %s", a.command("cluster status"))
	})
}
