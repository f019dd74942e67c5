package harness

import (
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// Cluster is a mesh of separate services on an in-process cluster of three NATS servers, with three
// replicas of all data.
type Cluster struct {
	*Separate

	servers []*server.Server
	options []*server.Options
}

const clusterSize = 3

// StartCluster is like StartSeparate but uses a NATS cluster.
func StartCluster(t testing.TB, instances map[string]int) *Cluster {
	t.Helper()
	c := &Cluster{Separate: newSeparate(t, "")}
	const host = "127.0.0.1"
	var ports [clusterSize]int
	routes := make([]*url.URL, clusterSize)
	for i := range ports {
		ports[i] = FreePort(t)
		routes[i] = natsAt(host, ports[i])
	}
	urls := make([]string, clusterSize)
	for i, port := range ports {
		o := &server.Options{
			ServerName: "n" + strconv.Itoa(i+1), Host: host, Port: FreePort(t), NoSigs: true, NoLog: true, MaxPayload: 8 << 20,
			JetStream: true, StoreDir: t.TempDir(), SyncInterval: time.Minute, // replication provides the durability
			Cluster: server.ClusterOpts{Name: "c", Host: host, Port: port}, Routes: routes,
		}
		c.options = append(c.options, o)
		c.servers = append(c.servers, c.server(o))
		urls[i] = natsAt(host, o.Port).String()
	}
	Await(t, "the NATS cluster has a leader", c.hasLeader)
	c.URL = strings.Join(urls, ",")
	c.connect()
	for _, service := range Services {
		for i := range max(instances[service], 1) {
			c.Add(service, fmt.Sprintf("%s-%d", service, i+1))
		}
	}
	c.HTTP = c.instances["gateway-1"].httpURL()
	c.AwaitReady()
	return c
}

func natsAt(host string, port int) *url.URL {
	return &url.URL{Scheme: "nats", Host: net.JoinHostPort(host, strconv.Itoa(port))}
}

func (c *Cluster) server(o *server.Options) *server.Server {
	c.t.Helper()
	s, err := server.NewServer(o.Clone())
	if err != nil {
		c.t.Fatal(err)
	}
	go s.Start() // the cleanup below waits for shutdown
	c.t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	return s
}

// hasLeader reports whether the cluster has a JetStream leader and all servers have joined.
func (c *Cluster) hasLeader() bool {
	for _, s := range c.servers {
		if s.Running() && s.JetStreamIsLeader() {
			return len(s.JetStreamClusterPeers()) == clusterSize
		}
	}
	return false
}

// LeaderOf returns the index of the server that leads a stream.
func (c *Cluster) LeaderOf(stream string) int {
	c.t.Helper()
	leader := -1
	Await(c.t, "a leader of "+stream, func() bool {
		for i, s := range c.servers {
			if s.Running() && s.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, stream) {
				leader = i
			}
		}
		return leader >= 0
	})
	return leader
}

// StopServer shuts down server i without notifying its clients.
func (c *Cluster) StopServer(i int) {
	c.servers[i].Shutdown()
	c.servers[i].WaitForShutdown()
}

// StartServer restarts a stopped server with the same data and ports.
func (c *Cluster) StartServer(i int) {
	c.t.Helper()
	c.servers[i] = c.server(c.options[i])
	Await(c.t, "all servers have joined the cluster", c.hasLeader)
}
