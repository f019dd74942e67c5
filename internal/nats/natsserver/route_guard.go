package natsserver

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

const (
	// unknownStorage is presented by the routes of a node that did not know its storage id when it started.
	unknownStorage = "unknown"
	// noStorage is presented by the probes of a node that has no storage id. Only other such nodes accept it.
	noStorage = "none"
	// storageIDInterval is the time between a node's attempts to read the storage id.
	storageIDInterval = 250 * time.Millisecond
	// storageIDRecheck is the time between later reads, which notice that a lost mesh record was rebuilt with a new id.
	storageIDRecheck = 30 * time.Second
)

// routeGuard refuses routes (connections between nodes) from the nodes of another cluster. NATS would
// merge the two clusters and delete the streams of one. The ids are not secret, so this prevents mistakes but not attacks.
//
// A node presents its storage id as the user name of its routes. NATS cannot change that name, so a node that started
// without an id presents its address as the password instead. The other node then connects back, and accepts the route
// only if its own id is accepted there. An empty node adopts the first id that it is shown, so it cannot link two clusters.
type routeGuard struct {
	cluster *Cluster
	log     *slog.Logger
	initial identity               // as stored when the node started
	current atomic.Pointer[string] // the storage id, or nil while it is unknown
	// isMeshless reports that the node's cluster has a leader but no mesh, so that any storage id is that of another cluster.
	isMeshless atomic.Bool
}

func newRouteGuard(id *identity, c *Cluster, log *slog.Logger) *routeGuard {
	g := &routeGuard{cluster: c, log: logthrottle.New(log), initial: *id}
	if id.StorageID != "" {
		g.current.Store(&g.initial.StorageID)
	}
	return g
}

// configure makes a server with the options so present the storage id and check that of its peers.
func (g *routeGuard) configure(so *server.Options) {
	so.CustomRouterAuthentication = g
	// NATS presents these two to the addresses that it learns from peers.
	so.Cluster.Username, so.Cluster.Password = cmp.Or(g.initial.StorageID, unknownStorage), cmp.Or(g.cluster.Advertise, g.cluster.Listen)
	for _, route := range so.Routes {
		route.User = url.UserPassword(so.Cluster.Username, so.Cluster.Password)
	}
}

// Check implements server.Authentication.
func (g *routeGuard) Check(c server.ClientAuthentication) bool {
	switch login := c.GetOpts(); login.Username {
	case noStorage:
		return g.current.Load() == nil
	case unknownStorage:
		return login.Password == "" || g.isAcceptedBy(login.Name, callbackAddress(login.Password, c.RemoteAddress())) // 0.4.0 presents no address
	default:
		return g.admit(login.Username, c.RemoteAddress())
	}
}

// admit reports whether storageID is that of this node's cluster. The initial id stays valid, because the id changes if the
// mesh record is lost and rebuilt.
func (g *routeGuard) admit(storageID string, from net.Addr) bool {
	if storageID == "" {
		return false
	}
	// The other node may have created this cluster's mesh since the last read.
	for deadline := time.Now().Add(probeTimeout / 2); g.isMeshless.Load() && time.Now().Before(deadline); {
		time.Sleep(waitPollInterval) //nolint:forbidigo // the server passes no context to an authenticator
	}
	if !g.isMeshless.Load() {
		g.current.CompareAndSwap(nil, &storageID)
	}
	if own := g.current.Load(); own != nil && storageID == *own || storageID == g.initial.StorageID {
		return true
	}
	g.log.Warn("refusing a node of another cluster; correct --peers on the node that lists the other", "address", from.String())
	return false
}

// isAcceptedBy reports whether the NATS server with this id accepts this node's storage id. It looks for that server at
// address and then among the peers, which may be the only addresses that work from this node.
func (g *routeGuard) isAcceptedBy(serverID, address string) bool {
	own := cmp.Or(g.current.Load(), new(noStorage))
	peer := g.find(serverID, *own, address)
	if !peer.hasReplied {
		peer = g.find(serverID, *own, g.cluster.Peers...)
	}
	switch {
	case !peer.hasReplied:
		g.log.Warn("refusing a node that does not respond at its own address; check its --cluster-advertise", "address", address)
		return false
	case peer.isForeign && *own != noStorage: // a node without an id learns it when it dials a node of its own cluster
		g.log.Warn("refusing a node of another cluster; correct --peers on the node that lists the other", "address", address)
	}
	return !peer.isForeign
}

// find presents storageID to the NATS server with serverID. The result is zero unless it replies at one of the addresses.
func (g *routeGuard) find(serverID, storageID string, addresses ...string) (found probeResult) {
	ctx, cancel := context.WithCancel(context.Background()) // NATS passes no context, and each probe has a timeout
	defer cancel()
	var probes sync.WaitGroup
	var once sync.Once
	for _, address := range addresses {
		probes.Go(func() {
			if peer := g.cluster.probe(ctx, address, serverID, storageID); peer.hasReplied {
				once.Do(func() { found = peer })
				cancel()
			}
		})
	}
	probes.Wait()
	return found
}

// callbackAddress returns the address that a node has presented, with the host of its connection instead of a wildcard.
func callbackAddress(presented string, remote net.Addr) string {
	host, port := splitAddress(presented)
	if net.ParseIP(host).IsUnspecified() {
		host, _ = splitAddress(remote.String())
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// learn follows the storage id of the cluster's mesh until ctx ends, and stores it in the identity file in dir.
func (g *routeGuard) learn(ctx context.Context, nc *nats.Conn, dir string) {
	read := func() (*layout.Record, error) {
		record, err := layout.Read(ctx, nc)
		if err == nil {
			g.current.Store(&record.StorageID)
		}
		g.isMeshless.Store(protocol.CodeOf(err) == protocol.CodeNotFound && g.current.Load() == nil)
		return record, err
	}
	for id, isRunning := g.initial, true; isRunning; isRunning = mesh.Sleep(ctx, storageIDRecheck) {
		record, err := backoff.Retry(ctx, read, backoff.WithBackOff(backoff.NewConstantBackOff(storageIDInterval)), backoff.WithMaxElapsedTime(0))
		if err != nil || id.StorageID == record.StorageID {
			continue
		}
		id.StorageID = record.StorageID
		if err := id.write(dir); err != nil {
			g.log.Warn("failed to record which cluster this node belongs to; the next start tries again", "error", err)
		}
	}
}
