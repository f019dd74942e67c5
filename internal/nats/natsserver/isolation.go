package natsserver

import (
	"context"
	"log/slog"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	// isolationDelay is how long a node must be in a minority before it counts as isolated.
	isolationDelay = time.Second
	// minorityCheckInterval replaces checkInterval while the node is in a minority.
	minorityCheckInterval = 250 * time.Millisecond
	// maxConnectionAge is the longest time for which a client stays connected to an isolated node.
	maxConnectionAge = 10 * time.Second
)

// isolationMonitor disconnects the clients of an isolated node, so that they reconnect to the majority.
//
// The node cannot know whether a majority is running. If none is, operators need the node for diagnosis, and clients
// for errors that name the cause. It therefore still accepts connections, and keeps each one for as long as the node
// had been isolated when the client connected, up to maxConnectionAge. A node with authentication admits no user
// meanwhile, because it cannot learn of revocations.
type isolationMonitor struct{ isIsolated atomic.Bool }

// IsIsolated reports whether a cluster node has been cut off from the majority for more than a second.
func (s *Server) IsIsolated() bool { return s.isolation.isIsolated.Load() }

// monitoredNode is the NATS server of an isolationMonitor.
type monitoredNode interface {
	// isInMinority reports whether the nodes that this one cannot reach are a majority of the cluster.
	isInMinority() bool
	// disconnectClients closes the connections of other processes for whose start time isDue returns true.
	disconnectClients(isDue func(connectedAt time.Time) bool)
}

// run monitors the node until ctx ends.
func (m *isolationMonitor) run(ctx context.Context, node monitoredNode, log *slog.Logger) {
	// Every node starts in a minority, so it gets more time to open its routes.
	isolatedAt, minAge := time.Now().Add(maxConnectionAge), maxConnectionAge
	for interval := minorityCheckInterval; mesh.Sleep(ctx, interval); {
		if !node.isInMinority() {
			isolatedAt, minAge, interval = time.Time{}, 0, checkInterval
			if m.isIsolated.Swap(false) {
				log.Info("node is no longer isolated")
			}
			continue
		}
		if isolatedAt.IsZero() {
			isolatedAt, interval = time.Now().Add(isolationDelay), minorityCheckInterval
		}
		if time.Now().Before(isolatedAt) {
			continue
		}
		if !m.isIsolated.Swap(true) {
			log.Warn("node is isolated from the majority of the cluster; disconnecting its clients")
		}
		node.disconnectClients(func(connectedAt time.Time) bool {
			maxAge := min(max(connectedAt.Sub(isolatedAt), minAge), maxConnectionAge)
			return time.Since(connectedAt) >= maxAge
		})
	}
}

// isInMinority counts routes instead of replies, so that a slow peer or one on standby counts as reached.
func (m member) isInMinority() bool {
	return 2*(len(m.workingRoutes())+1) < max(int(m.members.Load()), MinClusterSize)
}

// workingRoutes returns the nodes to which this one has a working route, with the bytes received from each.
func (s *Server) workingRoutes() map[string]int64 {
	received := map[string]int64{}
	routes, err := s.nats.Routez(nil)
	if err != nil {
		return received // only invalid options cause an error
	}
	for _, route := range routes.Routes {
		// A node that can receive but not send keeps opening routes on which no ping is answered.
		if rtt, _ := time.ParseDuration(route.RTT); rtt > 0 {
			received[route.RemoteName] += route.InBytes
		}
	}
	return received
}

func (m member) disconnectClients(isDue func(connectedAt time.Time) bool) {
	clients, err := m.nats.Connz(&server.ConnzOptions{Username: true, Limit: math.MaxInt32})
	if err != nil {
		return // only invalid options cause an error
	}
	for _, c := range clients.Conns {
		// A client would take a disconnect during its login for a refusal of its certificate.
		isInUse := c.NumSubs > 0 || c.InMsgs > 0 || m.login != nil && m.login.IsAdmitted(c.Cid)
		if isInUse && !m.isOwn(c) && isDue(c.Start) {
			_ = m.nats.DisconnectClientByID(c.Cid) // fails only if the client has disconnected
		}
	}
}

// isOwn reports whether a connection belongs to a component of this process.
func (m member) isOwn(c *server.ConnInfo) bool {
	if m.login != nil {
		return c.AuthorizedUser == m.login.OwnKey()
	}
	isInProcess := c.Port == 0
	return isInProcess || strings.HasSuffix(c.Name, ownNameSuffix)
}

const ownNameSuffix = " (embedded)"

// markOwnConnection is the nats.Option that identifies a component's TCP connection on a node without authentication.
// A user name cannot do that, because a component that has credentials treats the mesh as secured.
func markOwnConnection(o *nats.Options) error {
	o.Name += ownNameSuffix
	return nil
}
