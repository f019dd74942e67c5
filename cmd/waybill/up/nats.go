package up

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/users"
)

// StartNATS starts only the NATS server of a mesh whose services run in other processes. It uses
// the options Data, Listen, Sync, ScrubRate, CertFile, KeyFile, UsersFile, Insecure, AcceptLoss, Version and Logger,
// and those of a cluster node.
func StartNATS(ctx context.Context, o Options) (*natsserver.Server, error) {
	options, err := o.withDefaults().natsOptions()
	if err != nil {
		return nil, err
	}
	s, err := natsserver.Start(ctx, options)
	if err == nil {
		s.SetOnline()
	}
	return s, err
}

// natsOptions returns the options of the embedded server. It reads the certificate and the users
// file.
func (o Options) natsOptions() (natsserver.Options, error) {
	host, port, err := SplitAddress("listen", o.Listen)
	n := natsserver.Options{
		Name: o.Name, Version: o.Version, DataDir: o.Data, Host: host, Port: cmp.Or(port, -1), Insecure: o.Insecure,
		SyncInterval: time.Duration(o.Sync), Replicas: o.Replicas, AcceptLoss: o.AcceptLoss, UseWholeDisk: true, Logger: o.Logger,
		ScrubRate: o.ScrubRate, Restart: o.Restart,
	}
	if err == nil && (o.CertFile != "" || o.KeyFile != "") {
		n.TLS, err = certs.Load(o.CertFile, o.KeyFile, o.Logger)
	}
	if err == nil && o.UsersFile != "" {
		n.Users, err = users.ReadFile(o.UsersFile)
	}
	if err == nil && o.IsClustered() {
		n.Cluster, err = o.clusterOptions()
	}
	return n, err
}

func (o Options) clusterAddresses() *natsserver.Cluster {
	return &natsserver.Cluster{Listen: o.ClusterListen, Peers: o.Peers, Advertise: o.ClusterAdvertise, ClientAdvertise: o.Advertise}
}

func (o Options) clusterOptions() (c *natsserver.Cluster, err error) {
	c = o.clusterAddresses()
	if o.ClusterCertFile != "" || o.ClusterKeyFile != "" || o.ClusterCAFile != "" {
		c.TLS, err = certs.LoadNode(o.ClusterCertFile, o.ClusterKeyFile, o.ClusterCAFile, o.Logger)
	}
	return c, err
}
