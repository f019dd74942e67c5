package natsserver

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/layout"
)

const (
	// unknownStorage is presented by a node that did not know its storage id when it started.
	unknownStorage = "unknown"
	// storageIDInterval is the time between a node's attempts to read the storage id.
	storageIDInterval = 250 * time.Millisecond
)

// routeGuard refuses routes (connections between nodes) from the nodes of another cluster. NATS would
// merge the two clusters and delete the streams of one. A node presents its storage id as the user
// name of its routes. The id is not secret, so this prevents mistakes but not attacks.
type routeGuard struct {
	initial identity               // as stored when the node started; NATS cannot present a newer id
	current atomic.Pointer[string] // the storage id, or "" while it is unknown
}

func newRouteGuard(id *identity) *routeGuard {
	g := &routeGuard{initial: *id}
	g.current.Store(&g.initial.StorageID)
	return g
}

// configure makes a server with the options so present the storage id and check that of its peers.
func (g *routeGuard) configure(so *server.Options) {
	so.CustomRouterAuthentication = g
	so.Cluster.Username = cmp.Or(g.initial.StorageID, unknownStorage) // for addresses learned from peers
	for _, route := range so.Routes {
		route.User = url.User(so.Cluster.Username)
	}
}

// Check implements server.Authentication. The initial id stays valid, because the id changes if the
// mesh record is lost and rebuilt.
func (g *routeGuard) Check(c server.ClientAuthentication) bool {
	own, presented := *g.current.Load(), c.GetOpts().Username
	return own == "" || presented == unknownStorage || presented == own || presented == g.initial.StorageID
}

// learn waits until the cluster holds a mesh or ctx ends, and then stores the mesh's storage id in
// the identity file in dir.
func (g *routeGuard) learn(ctx context.Context, nc *nats.Conn, dir string, log *slog.Logger) {
	read := func() (*layout.Record, error) { return layout.Read(ctx, nc) }
	record, err := backoff.Retry(ctx, read, backoff.WithBackOff(backoff.NewConstantBackOff(storageIDInterval)), backoff.WithMaxElapsedTime(0))
	if err != nil {
		return
	}
	id := g.initial
	if id.StorageID == record.StorageID {
		return
	}
	id.StorageID = record.StorageID
	g.current.Store(&id.StorageID)
	if err := id.write(dir); err != nil {
		log.Warn("failed to record which cluster this node belongs to; the next start tries again", "error", err)
	}
}
