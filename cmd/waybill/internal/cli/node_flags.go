package cli

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/daemon"
)

// nodeFlags holds the flags of the embedded NATS server, which waybill up and waybill nats share.
type nodeFlags struct {
	Data       string     `help:"Data directory; only one process can use it at a time. Default ./waybill-data." placeholder:"DIR" type:"path"`
	Listen     string     `help:"NATS listen address; port 0 picks a free port. Default 127.0.0.1:4222." placeholder:"HOST:PORT"`
	Sync       string     `help:"Fsync policy: always (before each publish is acknowledged) or an interval such as 2m. Default always." placeholder:"always|DURATION"`
	Insecure   bool       `help:"Allow listen addresses other than loopback without authentication and TLS, and allow serving the data of a secured mesh without authentication. Anyone who can connect may read and publish messages."`
	AcceptLoss bool       `help:"Start even if the store is corrupt, dropping unreadable data."`
	LogLevel   slog.Level `default:"warn" help:"Minimum log level: debug, info, warn or error. Default warn."`

	Health        string        `env:"WAYBILL_HEALTH" help:"Serve /healthz and /readyz for this node at this address, over plain HTTP and without a login." placeholder:"HOST:PORT"`
	ShutdownDelay time.Duration `help:"Time for which to keep serving after SIGTERM while /readyz fails, so that load balancers and their clients can move away. Default 0s." placeholder:"DURATION"`

	Name             string   `help:"Name of this node. A cluster node needs a unique name and keeps it as long as its data directory. Default for a single node: generated." placeholder:"NAME"`
	ClusterListen    string   `help:"Run as a cluster node and accept other nodes on this address, conventionally on port 6222. A host other than loopback requires cluster_tls or --insecure." placeholder:"HOST:PORT"`
	Peers            []string `help:"Cluster addresses of all three or five nodes, separated by commas. This node's own address is optional." placeholder:"HOST:PORT"`
	ClusterAdvertise string   `help:"Cluster address that other nodes dial, if it differs from --cluster-listen." placeholder:"HOST:PORT"`
	Advertise        string   `help:"NATS address of this cluster node that is announced to clients for failover. Default: --listen, or none if its host is a wildcard." placeholder:"HOST:PORT"`
}

// apply overrides the options for which a flag is set, and checks that the result may serve its data directory.
func (f *nodeFlags) apply(a *app, o *up.Options) (err error) {
	o.Version, o.Logger, o.Restart = a.version, a.log(f.LogLevel), a.restart
	o.Health, o.ShutdownDelay = f.Health, f.ShutdownDelay
	override(&o.Data, f.Data)
	override(&o.Listen, f.Listen)
	override(&o.Name, f.Name)
	override(&o.ClusterListen, f.ClusterListen)
	overrideList(&o.Peers, f.Peers)
	override(&o.ClusterAdvertise, f.ClusterAdvertise)
	override(&o.Advertise, f.Advertise)
	if f.Sync != "" {
		o.Sync, err = up.ParseSync(f.Sync)
	}
	return cmp.Or(err, daemon.CheckShutdownDelay(f.ShutdownDelay), checkNotSecured(o))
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
