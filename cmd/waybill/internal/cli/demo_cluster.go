package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/demo"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// runOnCluster runs the demo pipeline on three local nodes with data in dir, and kills one halfway.
func (c *demoCmd) runOnCluster(a *app, trees []string, dir string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(a.ctx, 2*demoTimeout)
	defer cancel()
	a.printf("starting three nodes with data in %s …", dir)
	nodes, err := demo.StartCluster(ctx, program, dir, os.Stderr)
	if err != nil {
		return startupError(a, "up", err)
	}
	defer nodes.Close()
	a.useOwnMesh(nodes.NATS)
	s, err := showNodes(ctx, a, wire.HealthOK)
	if err != nil {
		return err
	}
	victim := cmp.Or(s.MetaLeader, s.Nodes[0].Name)
	return c.send(a, trees, filepath.Join(dir, "store"), func() {
		nodes.Kill(victim)
		a.printf("halfway: killed node %s, the meta leader, with SIGKILL; the other nodes take over …", victim)
	}, func() error {
		_, err := showNodes(ctx, a, wire.HealthDegraded)
		return err
	})
}

// showNodes waits until the cluster has the wanted health, and prints its nodes and its health.
func showNodes(ctx context.Context, a *app, want wire.Health) (wire.ClusterStatus, error) {
	const pollInterval = 200 * time.Millisecond
	for {
		s, err := call(a, wire.OpClusterStatus, protocol.Empty{})
		if err == nil && s.Health == want {
			a.printf("")
			if !a.flags.JSON {
				printNodes(a, &s)
			}
			a.printf("%s", healthSummary(&s))
			return s, nil
		}
		if !mesh.Sleep(ctx, pollInterval) {
			timedOut := protocol.Errorf(protocol.CodeTimeout, "timed out waiting for the cluster, which is %s", healthSummary(&s))
			return s, cmp.Or(a.ctx.Err(), err, error(timedOut))
		}
	}
}
