package natsserver

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// probeTimeout is how long a node waits for a peer to identify itself.
	probeTimeout = 2 * time.Second
	// maxProbeBytes limits what is read from a peer during a probe.
	maxProbeBytes = 64 << 10

	waitPollInterval = 50 * time.Millisecond
	// A waiting node first logs after waitLogDelay, which a normal start does not reach, and then at
	// every waitLogInterval.
	waitLogDelay    = 2 * time.Second
	waitLogInterval = 10 * time.Second
)

// checkRunningPeers returns CONFLICT if a running peer has this node's name. NATS would refuse only
// the route between those two nodes, and both would vote under one Raft id. The check must precede
// this node's own listener, because Peers may include it. It also returns CONFLICT if a peer belongs
// to another cluster; see routeGuard. Unreachable peers are ignored.
func (c *Cluster) checkRunningPeers(ctx context.Context, id *identity) error {
	peers := make([]probeResult, len(c.Peers))
	var probes sync.WaitGroup
	for i, peer := range c.Peers {
		probes.Go(func() { peers[i] = c.probe(ctx, peer, "", id.StorageID) })
	}
	probes.Wait()
	if i := slices.IndexFunc(peers, func(p probeResult) bool { return p.isForeign }); i >= 0 {
		return protocol.Errorf(protocol.CodeConflict, "the node at %s belongs to another cluster than this node's data, and connecting them would delete the data of one: "+
			"correct --peers, or join that cluster with a new --data directory", c.Peers[i])
	}
	if i := slices.IndexFunc(peers, func(p probeResult) bool { return p.name == id.Name }); i >= 0 {
		return duplicateNameError(id.Name, "the node at "+c.Peers[i])
	}
	return nil
}

func duplicateNameError(name, holder string) error {
	return protocol.Errorf(protocol.CodeConflict, "%s is already running with the name %s: give each node its own --name and data directory", holder, name)
}

// probeResult describes a running node. It is zero if the node did not respond in time.
type probeResult struct {
	name       string
	hasReplied bool // the node has accepted or refused the storage id
	isForeign  bool // the node has refused the storage id
}

// probe identifies the node at address. Unless storageID is empty, it also reports whether that node refuses routes with
// this id. If serverID is not empty, the result is zero for any other NATS server.
func (c *Cluster) probe(ctx context.Context, address, serverID, storageID string) probeResult {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	dial := new(net.Dialer).DialContext
	if c.TLS != nil {
		dial = (&tls.Dialer{Config: c.TLS}).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return probeResult{}
	}
	defer conn.Close() //nolint:errcheck // no data is pending
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	in := bufio.NewReader(io.LimitReader(conn, maxProbeBytes))
	line, _ := in.ReadString('\n') // a partial line is invalid JSON
	var info server.Info
	if json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &info) != nil || serverID != "" && info.ID != serverID {
		return probeResult{}
	}
	result := probeResult{name: info.Name}
	if storageID == "" {
		return result
	}
	_, _ = fmt.Fprintf(conn, "CONNECT {\"verbose\":false,\"user\":%q,\"cluster\":%q}\r\nPING\r\n", storageID, info.Cluster) // the read fails too
	for lines := bufio.NewScanner(in); !result.hasReplied && lines.Scan(); {
		result.isForeign = strings.Contains(lines.Text(), "Authorization Violation")
		result.hasReplied = result.isForeign || lines.Text() == "PONG"
	}
	return result
}

// checkQuorum returns UNAVAILABLE unless the cluster has a leader and this node has caught up with
// its metadata.
func (s *Server) checkQuorum() error {
	// A restarted node counts as current while it knows no leader.
	if meta := s.meta(); meta != nil && meta.Leader != "" && s.nats.JetStreamIsCurrent() {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "no quorum: this node is connected to %d of its peers and has not caught up with a leader; "+
		"most nodes (all nodes, if the cluster is new) must be running and reachable, with the same auth and cluster_tls settings%s",
		s.nats.NumRemotes(), strings.Join(append([]string{""}, s.agent.PeerProblems()...), "; "))
}

// join waits for quorum and then, if clients must log in, admits the users.
func (s *Server) join(ctx context.Context, o Options) error {
	return Await(ctx, o.Logger, o.OnWait, func() error {
		if s.log.duplicateName.Load() { // the two nodes started at the same time
			return duplicateNameError(s.name, "another node")
		}
		if !s.nats.Running() && len(s.failed) > 0 {
			return fmt.Errorf("failed to join the cluster: %v", <-s.failed) //nolint:errorlint // Await would repeat an UNAVAILABLE step
		}
		if err := s.checkQuorum(); err != nil {
			return err
		}
		s.clock.Sync(ctx)
		if s.login == nil {
			return nil
		}
		return s.admitUsers(ctx, o)
	})
}

// Await repeats a step in the startup of a cluster node while it fails with UNAVAILABLE or TIMEOUT,
// until ctx ends. It passes each such failure to onWait, which may be nil, and logs it periodically.
func Await(ctx context.Context, log *slog.Logger, onWait func(reason string), step func() error) error {
	for nextLog := time.Now().Add(waitLogDelay); ; {
		err := step()
		if code := protocol.CodeOf(err); code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			return err
		}
		reason := protocol.AsError(err).Message
		if onWait != nil {
			onWait(reason)
		}
		if time.Now().After(nextLog) && ctx.Err() == nil {
			log.Warn("waiting for the cluster", "reason", reason)
			nextLog = time.Now().Add(waitLogInterval)
		}
		if !mesh.Sleep(ctx, waitPollInterval) {
			return fmt.Errorf("waiting for the cluster: %s: %w", reason, ctx.Err())
		}
	}
}
