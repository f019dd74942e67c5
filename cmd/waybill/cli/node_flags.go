package cli

import "github.com/waybill-mq/waybill/cmd/waybill/up"

// nodeFlags holds the flags that make waybill up or waybill nats a cluster node.
type nodeFlags struct {
	Name             string   `help:"Name of this node. A cluster node needs a unique name and keeps it as long as its data directory. Default for a single node: generated." placeholder:"NAME"`
	ClusterListen    string   `help:"Run as a cluster node and accept other nodes on this address, conventionally on port 6222. A host other than loopback requires cluster_tls or --insecure." placeholder:"HOST:PORT"`
	Peers            []string `help:"Cluster addresses of all three or five nodes, separated by commas. This node's own address is optional." placeholder:"HOST:PORT"`
	ClusterAdvertise string   `help:"Cluster address that other nodes dial, if it differs from --cluster-listen." placeholder:"HOST:PORT"`
	Advertise        string   `help:"NATS address of this cluster node that is announced to clients for failover. Default: --listen, or none if its host is a wildcard." placeholder:"HOST:PORT"`
}

// apply overrides the options for which a flag is set.
func (f *nodeFlags) apply(o *up.Options) {
	override(&o.Name, f.Name)
	override(&o.ClusterListen, f.ClusterListen)
	overrideList(&o.Peers, f.Peers)
	override(&o.ClusterAdvertise, f.ClusterAdvertise)
	override(&o.Advertise, f.Advertise)
}

// nodeStartupError is like startupError, but returns nil for an interrupted cluster node. Waiting for
// peers is a normal state, so stopping in it is not a failure.
func nodeStartupError(a *app, command string, o *up.Options, err error) error {
	if a.ctx.Err() != nil && o.IsClustered() {
		a.hintf("stopped while waiting for the cluster")
		return nil
	}
	return startupError(a, command, err)
}
